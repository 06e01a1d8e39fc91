disable_update_check = true
log_level = "err"
dns_config { allow_stale = true }
