service = { name = "new", id = "twice" }
