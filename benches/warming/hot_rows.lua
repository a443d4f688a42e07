-- Reads random rows of one range, and updates one in a hundred. It prints the Unix time after every ten queries.
sysbench.cmdline.options = { first = { "The first hot ID", 0 }, last = { "The last hot ID", 0 } }

ffi.cdef([[
  int usleep(unsigned);
  int clock_gettime(int, long *);
]])

function thread_init()
  connection, clock = sysbench.sql.driver():connect(), ffi.new("long[2]")
  io.stdout:setvbuf("line")
end

function event()
  for _ = 1, 10 do
    local statement = sysbench.rand.uniform(1, 100) == 1 and "UPDATE big SET n = n + 1" or "SELECT length(w) FROM big"
    connection:query(statement .. " WHERE id = " .. sysbench.rand.uniform(sysbench.opt.first, sysbench.opt.last))
    -- The clients share the CPUs with three servers, and must not saturate them.
    ffi.C.usleep(5000)
  end
  ffi.C.clock_gettime(0, clock)
  io.write(string.format("%.3f\n", tonumber(clock[0]) + tonumber(clock[1]) / 1e9))
end
