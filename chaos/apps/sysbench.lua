-- sysbench's prepared reads, one of its updates, and a row in regent_apps. See README.md for the output.
-- A transaction locks only one existing row, so unlike oltp_read_write it cannot deadlock.
require("oltp_common")
local ffi = require("ffi")
ffi.cdef("int gettimeofday(long *time, void *zone); int usleep(unsigned microseconds);")

local insert, parameter, id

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
   prepare_non_index_updates()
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
   execute_non_index_updates()
   commit()
   report("committed")
   id = id + sysbench.opt.threads
   ffi.C.usleep(1000 * sysbench.rand.uniform(100, 300))
end

-- The PostgreSQL driver has no option that turns its retries off.
function sysbench.hooks.before_restart_event(failure)
   error(failure.sql_errmsg)
end
