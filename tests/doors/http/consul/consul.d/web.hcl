# The front of the shop.
service {
  name = "web"
  port = 8080,
  tags = ["v2", "rule=Host(`shop`) ${1}", "caf\u00e9",]
  token = "without effect"
  meta { "team-name" = "shop" }
  check { ttl = "30m" status = "passing" }
}
