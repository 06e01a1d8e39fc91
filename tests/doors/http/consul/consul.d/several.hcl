services { name = "cart" id = "cart 1" port = 0x50 }
services { Name = "cart" ID = "cart-2" address = "127.0.0.2" }
services {
  name = "Order API"
  enable_tag_override = true
  weights = { passing = 10, warning = 1 }
  address = "https://orders.test/v1"
  tagged_addresses "wan" { address = "grpc://[2001:db8::1]:80" port = 80 }

  /* Consul numbers `check` after `checks`. */
  check { name = "Last" ttl = "1h" }
  checks = [
    { name = "First" ttl = "1h" status = "warning" },
    {
      id = "drain" // an id of its own
      name = "Drain"
      ttl = "1h"
      notes = <<-TEXT
        Fails while
          orders drain.
        TEXT
    },
  ]
}
