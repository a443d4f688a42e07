-- sysbench's prepared reads, an update, and a row in regent_apps. See README.md for the output.
-- Each thread updates its own row, so unlike oltp_read_write it has no deadlock or write conflict.
require("oltp_common")
local ffi = require("ffi")
ffi.cdef("int gettimeofday(long *time, void *zone); int usleep(unsigned microseconds);")

local insert, update, parameter, id

local function report(event)
   local time = ffi.new("long[2]")
   ffi.C.gettimeofday(time, nil)
   io.write(string.format("%d %.0f %.0f %s\n", sysbench.tid, id, tonumber(time[0] * 1000 + time[1] / 1000), event))
   io.flush()
end

function prepare_statements()
   prepare_begin()
   prepare_commit()
   prepare_point_selects()
   prepare_simple_ranges()
   update = con:prepare(string.format("UPDATE sbtest1 SET k = k + 1 WHERE id = %d", sysbench.tid + 1))
   insert = con:prepare("INSERT INTO regent_apps (id) VALUES (?)")
   parameter = insert:bind_create(sysbench.sql.type.INT)
   insert:bind_param(parameter)
   id = tonumber(os.getenv("FIRST_ID")) + sysbench.tid
end

function event()
   report("started")
   begin()
   parameter:set(id)
   insert:execute()
   execute_point_selects()
   execute_simple_ranges()
   update:execute()
   commit()
   report("committed")
   id = id + sysbench.opt.threads
   ffi.C.usleep(1000 * sysbench.rand.uniform(100, 300))
end

-- The PostgreSQL driver has no option that turns its retries off.
function sysbench.hooks.before_restart_event(failure)
   error(failure.sql_errmsg)
end
