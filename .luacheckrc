-- The scripts run inside Redis, which has Lua 5.1 and these globals. `.ci/luacheck` reads this file.
std = "lua51"
read_globals = { "redis", "KEYS", "ARGV", "cmsgpack", "struct" }
max_code_line_length = 120
max_comment_line_length = 140
