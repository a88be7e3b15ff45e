--!df flags=allow-undeclared-keys
--
-- The lock operations of src/model/lock.rs for one key. The server runs each operation in one step. Names are the same
-- as in the Rust model. tests/stores/redis/oracle.rs runs both with the same input and compares the results.
--
-- KEYS, in this order:
--   record   a hash
--   queue    the waiting leases, sorted by ticket
--   waiters  a hash from lease to JSON
--   life     the waiting leases, sorted by when their last sign of life expires
--   events   a list, newest first
--   wake     the prefix of the lists that wake waiters and holders
--   index    all keys, sorted by the end of their last lease
--   in_use   the keys that are held or waited for, sorted the same way; after them, the keys without a TTL
--   node     only in a quorum: what this server knows about itself as a voter (a hash)
--   ring     only in a ring: what this server knows about the ring's node list (a hash, see membership.lua)
--
-- While a cluster moves a slot, its keys may be spread over two nodes, and a script must not touch several of them. For
-- that time, 'renew' and 'look' can be called with the record alone.
--
-- ARGV, in this order:
--   1    the operation; in a ring followed by a blank and the stamp of the caller's node list
--   2    the time in microseconds if a test sets the clock, otherwise ''
--   3    the key
--   4 …  the arguments of the operation
--   then the name of the hash in which the server notes its present life, or '' if the operation does not depend on that
--   last the life of the server that the caller has known, or ''
--
-- The record has a field 'h:LEASE' for each holder. It has a field 'o:LEASE' with the time of the offer for each waiter
-- that could take the key now. cjson rounds numbers of more than 14 digits, so these are stored as strings. Values that
-- only people read are passed through as strings. Only changed fields are written. Older versions of dlock use the same
-- records: see the rule in src/model/record.rs.
--
-- A full server with a volatile-* policy evicts keys that have a TTL. So the record and the queue have no TTL while the
-- key is held or waited for. The record gets one when the key becomes free. If all holders and waiters died, or --once-per
-- has needed its success, a later caller that is granted any key sets the TTL: see retire(). A key with a schedule or a
-- build number has no TTL until it is forgotten.
--
-- Lua allows 200 local names at a time. So each section after the helpers declares the functions that later ones use, and
-- keeps all other names in a block of its own.

local op, stamp = ARGV[1]:match('^(%l+) ?(%x*)$')
local ring = stamp ~= '' and table.remove(KEYS)
local record, queue, waiters, life, events, wake, index, in_use, node = unpack(KEYS)
local clock, key = ARGV[2], ARGV[3]

local LAYOUT = 1
local OFFER = 1000000       -- microseconds, as in the model
local OFFERS = 16           -- offers at the same time, as in the model
local MAX_EVENTS = 32
local MAX_INTERVENTIONS = 8
local MAX_FORMER_OWNERS, MAX_FORMER_BYTES = 64, 4096
local MAX_HOSTS = 8         -- hosts whose last refused run is kept
local KEPT = 30 * 86400     -- seconds that a free key is kept; later fences still rise, since they contain the clock
local BATCH = 1000          -- maximum number of arguments of a command; Lua can pass a few thousand
local WAKE_KEPT = 60        -- seconds that a message waits for a client that is reconnecting

-- Calls a Redis command. Raises an error that names the command: server versions wrap errors in different ways, and
-- none of them names it.
local function call(command, ...)
  local reply = redis.pcall(command, ...)
  if type(reply) == 'table' and reply.err then error('[[' .. command .. ' ' .. reply.err .. ']]', 0) end
  return reply
end

local function int(number) return string.format('%.0f', number) end

local function in_batches(command, name, list)
  for from = 1, #list, BATCH do
    call(command, name, unpack(list, from, math.min(from + BATCH - 1, #list)))
  end
end

local now = tonumber(clock)
if not now then
  local time = call('TIME')
  now = time[1] * 1000000 + time[2]
end

-- The life of the server ------------------------------------------------------------------------------------

-- A life of the server begins with its start or its promotion, and may lack the last writes of the life before. So it begins
-- with a grace, in which the server grants no key, and holders reclaim their leases: see reclaim().
--
-- `life_id` is nil if the server does not tell.
local life_id, life_began, grace_end
do
  local GRACE, GRACE_IF_EMPTY, FASTEST_FAILOVER = 25e6, 3e6, 3e6
  local LONGEST_LOAD = 600 -- seconds

  local known_life = table.remove(ARGV)
  local server = table.remove(ARGV)

  -- Redis 7 tells whether the user has a right. A refusal would fill the server's log of security events.
  local knows_rights, may_ask = pcall(redis.acl_check_cmd, 'INFO')

  -- Returns a section of INFO, or '' if the user may not read it.
  local function info(section)
    local text = (may_ask or not knows_rights) and redis.pcall('INFO', section)
    return type(text) == 'string' and text or ''
  end

  -- With 'replica-read-only no', a replica takes writes.
  local replication = op ~= 'look' and info('replication') or ''
  if replication:find('role:slave', 1, true) then return redis.error_reply('READONLY The server is a replica.') end

  local about = server ~= '' and info('server') or ''
  local run, uptime = about:match('run_id:(%x+)'), tonumber(about:match('uptime_in_seconds:(%-?%d+)') or 0)
  local former_master = replication:match('master_replid2:0*(%x*)') or ''
  local is_promoted = former_master ~= ''
  local stored = run and redis.pcall('HMGET', server, 'life', 'began', 'grace_end', 'lost_before', 'is_empty') or {}
  -- A master without replicas forgets its former master after a while.
  local is_same_run = stored[1] and stored[1]:sub(1, #run) == run
  life_id = is_same_run and not is_promoted and stored[1] or run and run .. former_master
  life_began, grace_end = tonumber(stored[2]) or 0, tonumber(stored[3]) or 0
  -- The writes before this time may be missing.
  local lost_before, is_empty = tonumber(stored[4]) or 0, stored[5] == '1'

  local function begin_life()
    -- The uptime has whole seconds. No server tells when it was promoted, or when it has finished loading its data.
    local is_dated = not is_promoted and not (uptime < LONGEST_LOAD and info('errorstats'):find('LOADING', 1, true))
    life_began = is_dated and math.min(now, (math.floor(now / 1e6) - uptime + 1) * 1e6) or now
    is_empty = not is_promoted and not stored[1]
    if is_promoted then
      -- The first request may be that of a job, days after the failover. So its own time must not count as lost.
      grace_end, lost_before = life_began + GRACE, stored[1] and life_began - FASTEST_FAILOVER or 0
    elseif is_empty then
      grace_end = life_began + GRACE_IF_EMPTY
    elseif not info('persistence'):find('aof_enabled:1', 1, true) then
      grace_end, lost_before = life_began + GRACE, life_began
    end
  end

  local is_news = life_id and stored[1] ~= life_id
  if is_news then begin_life() end
  -- An empty server looks like a new one, until a client has known another life.
  if is_empty and known_life ~= '' and known_life ~= life_id then
    is_news, grace_end, lost_before, is_empty = true, life_began + GRACE, life_began, false
  end
  -- A mere question leaves no trace, unless the grace counts from it.
  if is_news and (op ~= 'server' or not is_empty) then
    local written = redis.pcall('HSET', server, 'life', life_id, 'began', int(life_began), 'grace_end', int(grace_end),
      'lost_before', int(lost_before), 'is_empty', is_empty and 1 or 0)
    -- A grace that begins anew with each request would never end.
    if type(written) == 'table' and is_promoted then grace_end, lost_before = 0, 0 end
  end
  -- The clock may have been set back.
  if grace_end > now + GRACE then grace_end = 0 end
  if op == 'server' then return {'server', now < grace_end and 1 or 0, int(lost_before <= now and lost_before or 0)} end
end
local is_in_grace = now < grace_end

-- A node of a ring grants keys, and changes free ones, only for callers that have the node list for which it is open. Callers with
-- another list may still change any lease that this node has. For a lease that it does not have, it answers with its own
-- list, because the lease may be on another node. A node that knows no list has no leases.
local elsewhere
if ring then
  local open, old, known = unpack(call('HMGET', ring, 'open', 'old:' .. stamp, 'layout'))
  if open ~= stamp then
    local grants = op == 'acquire' or op == 'pause' or op == 'schedule' or op == 'set' or op == 'forget' or op == 'remove'
      or op == 'delete'
    if grants or op == 'look' and not known or known and not old then elsewhere = {'ring', call('HGETALL', ring)} end
    if op == 'reclaim' and known then return {'ring', call('HGETALL', ring)} end
    if grants then return elsewhere end
  end
end

-- Read the record -------------------------------------------------------------------------------------------

local fields, packed, offered = {}, {}, {}
local changed, gone, noted, counts = {}, {}, {}, {}

local raw = call('HGETALL', record)
for at = 1, #raw, 2 do
  local kind, lease = raw[at]:sub(1, 2), raw[at]:sub(3)
  if kind == 'h:' then
    packed[lease] = raw[at + 1]
  elseif kind == 'o:' then
    offered[lease] = tonumber(raw[at + 1])
  else
    fields[raw[at]] = raw[at + 1]
  end
end

-- A newer layout may store holders in another way.
local layout = tonumber(fields.layout or LAYOUT)
if layout > LAYOUT then return {'newer', int(layout)} end
local fence = tonumber(fields.fence or 0)
-- The server may have evicted the record but not the queue. Continue after the queue's last ticket, since tickets must
-- not recur.
local last_ticket = tonumber(fields.last_ticket or queue and call('ZRANGE', queue, -1, -1, 'WITHSCORES')[2] or 0)

-- With an argument, 'look' leaves out the queue and the events.
if op == 'look' then
  if #raw == 0 then return elsewhere or {'none', int(now), raw} end
  if not queue or ARGV[4] then return {'record', int(now), raw, {}, {}, {}, {}} end
  return {'record', int(now), raw, call('ZRANGE', queue, 0, -1, 'WITHSCORES'), call('HGETALL', waiters),
    call('ZRANGE', life, 0, -1, 'WITHSCORES'), call('LRANGE', events, 0, -1), elsewhere and elsewhere[2]}
end

-- Deletes the key if its record has exactly the fields in the arguments. The next fence comes from the clock alone.
if op == 'delete' then
  local expected = {}
  for at = 4, #ARGV, 2 do expected[ARGV[at]] = ARGV[at + 1] end
  for at = 1, #raw, 2 do
    if #raw ~= #ARGV - 3 or expected[raw[at]] ~= raw[at + 1] or fence >= now then return {'changed'} end
  end
  call('DEL', record, queue, waiters, life, events)
  call('ZREM', index, key)
  call('ZREM', in_use, key)
  return {'deleted'}
end

local holds = {}
for lease, text in pairs(packed) do
  local hold = cjson.decode(text)
  hold.lease, hold.levels = lease, hold.levels or {}
  holds[#holds + 1] = hold
end
table.sort(holds, function(one, other) return tonumber(one.fence) < tonumber(other.fence) end)

-- Notes that a run did not get the key, and how often that has happened since the last grant. This changes nothing that
-- others wait for.
if op == 'refuse' then
  local reason, host, info, by = unpack(ARGV, 4)
  -- The job of a key that was never held or paused is listed, too, if a further key keeps it out.
  local is_new = not (fields.fence or fields.pauses_seen or elsewhere) and info:find('"busy_key":', 1, true)
  if is_new then
    call('ZADD', index, int(now), key)
    call('EXPIRE', index, KEPT)
  end
  if #raw > 0 or is_new then
    local runs, grants = cjson.decode(fields.refused or '[]'), tonumber(fields.grants or 0)
    local last = runs[#runs]
    local count = last and last.grants == grants and last.count or 0
    for at = #runs, 1, -1 do
      if cjson.decode(runs[at].info).host == host then table.remove(runs, at) end
    end
    runs[#runs + 1] = {at = int(now), reason = reason, info = info, by = by ~= '' and by or nil, count = count + 1,
      grants = grants}
    if #runs > MAX_HOSTS then table.remove(runs, 1) end
    call('HSET', record, 'refused', cjson.encode(runs), 'layout', int(layout))
    if #raw == 0 then call('EXPIRE', record, KEPT) end
  end
  return elsewhere or {'noted'}
end

-- Helpers ---------------------------------------------------------------------------------------------------

local function find(lease)
  for at, hold in ipairs(holds) do
    if hold.lease == lease then return hold, at end
  end
end

local function find_level(id)
  for at, hold in ipairs(holds) do
    for place, level in ipairs(hold.levels) do
      if level.id == id then return hold, at, level, place end
    end
  end
end

-- Returns whether a record or its events may have a TTL.
--
-- This counts as a write that needs no memory. Before Redis 7, no command in dlock's ACL rule can tell whether there is
-- a TTL, so the answer is always true.
local function may_expire(name)
  if redis.REDIS_VERSION_NUM then return call('EXPIRE', name, KEPT, 'XX') == 1 end
  call('HDEL', name, '')
  return true
end

-- Returns whether the key stays until a user forgets it.
local function is_kept() return fields.schedule ~= nil or fields.sequence ~= nil end

-- Returns until when runs with --once-per need the last success of a record, or 0.
local function needed_until(success, period_ms)
  return success and period_ms and tonumber(cjson.decode(success).at) + period_ms * 1000 or 0
end

-- Returns for how many seconds a key is kept that has just become free. `values` are the fields of its record.
--
-- A pause is no use of a key, so after one the time counts from the last run. A key that was taken out of a pause needs its
-- record to the end of that pause.
local function time_to_keep(values, its_events)
  if not values.fence or not (values.interventions or ''):find('paused', 1, true) then return KEPT end
  local used_at = tonumber(values.fence)
  local function note_times(text, name)
    for time in (text or ''):gmatch('"' .. name .. '":"?(%d+)') do used_at = math.max(used_at, tonumber(time)) end
  end
  note_times(call('LRANGE', its_events, 0, 0)[1], 'at')
  note_times(values.refused, 'at')
  note_times(values.forgotten, 'at')
  for name, text in pairs(values) do
    if name:sub(1, 2) == 'h:' then note_times(text, 'until') end
  end
  local left = math.max(used_at + KEPT * 1000000, tonumber(values.resumed_until or 0)) - now
  return int(math.min(math.max(math.ceil(left / 1000000), 1), KEPT))
end

-- Returns the terms in the data of a user, as in src/model/owner.rs.
local function terms_of(info) return info:find('"terms":{', 1, true) and cjson.decode(info).terms or {} end

-- Compares two build numbers, which are strings and may be missing.
local function is_lower(one, other) return one and other and (#one < #other or #one == #other and one < other) end

local function set_field(name, value)
  if value ~= fields[name] then
    fields[name], changed[name] = value, value
    if not value then gone[#gone + 1] = name end
  end
end

local function is_before(time) return time ~= nil and now < tonumber(time) end

-- Returns when a hold ends unless it is renewed.
local function ends_at(hold)
  local last = 0
  -- The level of an owner whose lease is revoked ends with the last run inside.
  local owners = hold.entered and hold.revoked and hold.lease
  for _, level in ipairs(hold.levels) do
    if level.id ~= owners then last = math.max(last, tonumber(level['until'])) end
  end
  if hold.hold_until and not hold.revoked then last = math.max(last, tonumber(hold.hold_until)) end
  return last
end

-- Returns a hold as JSON for the record. Leaves out an empty list of levels, which cjson would write as an object.
local function encode(hold)
  local kept = {}
  for name, value in pairs(hold) do kept[name] = value end
  kept.lease = nil
  if #hold.levels == 0 then kept.levels = nil end
  return cjson.encode(kept)
end

-- Returns when the last hold ends, or now if there is none.
local function last_end()
  local last = now
  for _, hold in ipairs(holds) do last = math.max(last, ends_at(hold)) end
  return last
end

local function count(what) counts[what] = (counts[what] or tonumber(fields[what] or 0)) + 1 end

-- Returns the user's data without the process, which matters only as long as it holds the key.
local function without_process(info) return (info:gsub(',"process":"[^"]*"', '')) end

local function event(kind, hold, micros, ending, by, at, secondary)
  return cjson.encode({at = int(at or now), kind = kind, lease = hold.lease:sub(1, 8), fence = hold.fence,
    info = without_process(hold.info), micros = int(math.max(micros, 0)), ending = ending, by = by,
    secondary = secondary or nil})
end

local function is_success(ending)
  local done = ending and cjson.decode(ending)
  return done and done.exit == 0 and not done.stopped and not done.also
end

-- Returns whether the key is the entry of a host of `dlock cron`. Its leases exclude no client.
local function is_entry_of_host() return key:find('^dlock:alarm:0%d+$') end

local function is_scheduled(hold) return hold.info:find('"scheduled":', 1, true) end

-- Keeps the end of a scheduled run apart from the events, as in src/model/past.rs.
local function note_attempt(hold, text)
  if not is_scheduled(hold) then return end
  local last = changed.attempt or fields.attempt
  if not last or cjson.decode(last).fence ~= hold.fence then changed.attempt = text end
end

local function note(kind, hold, since, by, at)
  noted[#noted + 1] = event(kind, hold, (at or now) - tonumber(since), nil, by, at)
  if kind == 'expired' or kind == 'evicted' then note_attempt(hold, noted[#noted]) end
end

-- Keeps an unlock or a pause apart from the events, which later runs push out.
local function note_intervention(text)
  local list = cjson.decode(changed.interventions or fields.interventions or '[]')
  list[#list + 1] = text
  while #list > MAX_INTERVENTIONS do table.remove(list, 1) end
  changed.interventions = cjson.encode(list)
end

local function tell(list, word)
  call('RPUSH', wake .. list, word)
  call('EXPIRE', wake .. list, WAKE_KEPT)
end

-- Ends a hold. Raises the fence, so that a fence that was read during the hold does not match afterwards.
local function finish(at)
  local hold = table.remove(holds, at)
  changed['h:' .. hold.lease] = nil
  gone[#gone + 1] = 'h:' .. hold.lease
  -- A pause is not a lease, so its end leaves the fence as it is.
  if not hold.pause then fence = fence + 1 end
  if hold.revoked then tell('end:' .. hold.lease, 'ended') end
end

local function leave_queue(lease)
  call('ZREM', queue, lease)
  call('HDEL', waiters, lease)
  call('ZREM', life, lease)
  call('DEL', wake .. lease)
  if offered[lease] then
    offered[lease] = nil
    gone[#gone + 1] = 'o:' .. lease
  end
end

local function next_ticket()
  last_ticket = last_ticket + 1
  return int(last_ticket)
end

local function later(span) return int(now + tonumber(span)) end

-- The tally, as in src/model/tally.rs, src/model/history.rs and src/model/past.rs ---------------------------

-- The places of the numbers in a cell.
local OK, FAILED, LOST, HELD, LONGEST = 1, 2, 3, 4, 5

local restart_tally, count_end
do
  local UNITS = {hours = {micros = 3600e6, kept = 48}, days = {micros = 86400e6, kept = 35}}
  local MAX_FAILURES = 3

  -- Returns a row of `kept` cells in which `change` has replaced that of a period. New cells begin as `between`.
  local function change_cell(row, kept, period, between, change)
    local start = row:find(';', 1, true)
    local newest, cells = tonumber(row:sub(1, start - 1)), row:sub(start)
    if newest - period >= kept then newest, cells = period, (';?'):rep(kept) end
    if period > newest then
      cells = (';' .. between):rep(math.min(period - newest, kept)) .. cells
      newest, cells = period, cells:match((';[^;]*'):rep(kept))
    end
    local before, cell, after = cells:match('^(' .. (';[^;]*'):rep(newest - period) .. ';)([^;]*)()')
    return int(newest) .. before .. change(cell) .. cells:sub(after)
  end

  -- Returns the tally unless an older version has forgotten the key since, and the number of leases that have ended.
  local function read_tally()
    local text, ended = changed.tally or fields.tally, counts.grants or tonumber(fields.grants or 0)
    local tally = text and cjson.decode(text)
    if tally and fields.forgotten and tonumber(tally.fence) <= cjson.decode(fields.forgotten).fence then tally = nil end
    for _, hold in ipairs(holds) do ended = ended - math.min(#hold.levels, 1) end
    return tally, math.max(ended, 0)
  end

  local function add_to_tally(hold, at, result, done)
    local tally, ended = read_tally()
    local before = math.max(ended - 1, 0)
    tally = tally or {fence = hold.fence, ended = before, failed = 0, periods = {}}
    local function mark(cell) return cell:sub(1, 1) == '?' and cell or '?' .. cell end
    local function add_run(cell)
      if not result then return cell end
      local numbers = {(cell:find(',') and cell or '0,0,0,0,0'):match('(%d+),(%d+),(%d+),(%d+),(%d+)')}
      numbers[result] = int(numbers[result] + 1)
      local took = result == OK and math.floor((at - hold.granted_at) / 1000) or 0
      if took > tonumber(numbers[LONGEST]) then numbers[LONGEST] = int(took) end
      return cell:match('^%??') .. table.concat(numbers, ',')
    end
    for name, unit in pairs(UNITS) do
      local period = math.floor(at / unit.micros)
      local row = tally.periods[name] or int(period) .. (before == 0 and ';' or ';?'):rep(unit.kept)
      if tally.ended ~= before then
        row = change_cell(row, unit.kept, tonumber(row:match('%d+')), '?', mark)
        row = change_cell(row, unit.kept, period, '?', mark)
      end
      tally.periods[name] = change_cell(row, unit.kept, period, '', add_run)
    end
    if result == FAILED or result == LOST then
      tally.failed, tally.failures = tally.failed + 1, tally.failures or {}
      table.insert(tally.failures, {fence = hold.fence, at = int(at), micros = int(math.max(at - hold.granted_at, 0)),
        host = cjson.decode(hold.info).host, exit = done.exit, signal = done.signal})
      if #tally.failures > MAX_FAILURES then table.remove(tally.failures, 1) end
    end
    tally.ended = ended
    changed.tally = cjson.encode(tally)
  end

  function restart_tally(forgotten)
    local tally = {fence = int(forgotten.fence + 1), ended = tonumber(fields.grants or 0), failed = 0, periods = {}}
    for name, unit in pairs(UNITS) do
      tally.periods[name] = int(math.floor(forgotten.at / unit.micros)) .. (';'):rep(unit.kept)
    end
    changed.tally = cjson.encode(tally)
  end

  -- Counts a lease whose last level has just been removed. A damaged tally is no reason to keep a key, so it begins anew.
  function count_end(hold, at, result, ending)
    local done = ending and cjson.decode(ending) or {}
    if ending then
      local has_command = not done.also and (done.exit or done.signal)
      result = not has_command and HELD or done.exit == 76 and LOST or is_success(ending) and OK or FAILED
    end
    if result and hold.info:find('"resource":', 1, true) then result = HELD end
    if not pcall(add_to_tally, hold, at, result, done) then set_field('tally', nil) end
  end
end

-- Modes and the queue ---------------------------------------------------------------------------------------

-- Whether the queue is known to be empty.
local is_queue_empty = false

local crowd_of_holds, fits, line_up, waiting_terms, move_up, place_ahead
do
  local function add(crowd, mode)
    crowd.count = crowd.count + 1
    crowd.shared = crowd.shared and mode == 'shared'
    crowd.slots = crowd.slots and type(mode) == 'table'
    if crowd.slots then crowd.size = math.min(crowd.size, mode.slots) end
  end

  function crowd_of_holds()
    local crowd = {count = 0, shared = true, slots = true, size = math.huge, owners = {}}
    for _, hold in ipairs(holds) do
      if hold.pause then crowd.paused = true else add(crowd, hold.mode) end
      local owner = terms_of(hold.info).owner
      if owner then crowd.owners[owner] = true end
      crowd.revoked = crowd.revoked or hold.revoked
    end
    return crowd
  end

  -- Returns whether a request or a waiter is compatible with a crowd.
  function fits(crowd, other)
    local mode, terms = other.mode, terms_of(other.info)
    if crowd.paused and not terms.ignore_pause or terms.owner and crowd.owners[terms.owner] then return false end
    if terms.replace and crowd.revoked then return false end
    if mode == 'exclusive' then return crowd.count == 0 end
    if mode == 'shared' then return crowd.shared end
    return crowd.slots and crowd.count < math.min(crowd.size, mode.slots)
  end

  -- Finds the waiters at the head of the queue that fit all holders and all waiters ahead of them.
  --
  -- Returns at most `most` of them, and stops after the lease `last`. Also returns the first waiter that does not fit, if
  -- any, and the crowd of holders and waiters that a new waiter would have to fit. Reads no more of the queue than it
  -- needs.
  function line_up(most, last)
    local crowd, fit, from = crowd_of_holds(), {}, 0
    while true do
      local some = is_queue_empty and {} or call('ZRANGE', queue, from, from + math.min(#fit, BATCH - 1))
      if #some == 0 then
        is_queue_empty = from == 0
        return fit, nil, crowd
      end
      if crowd.count > 0 and not crowd.shared and not crowd.slots then return fit, some[1], crowd end
      for at, text in ipairs(call('HMGET', waiters, unpack(some))) do
        local waiter = text and cjson.decode(text)
        if not waiter then
          leave_queue(some[at])
          return line_up(most, last)
        end
        if #fit == most or not fits(crowd, waiter) then return fit, some[at], crowd end
        add(crowd, waiter.mode)
        fit[#fit + 1] = some[at]
        if some[at] == last then return fit, nil, crowd end
      end
      from = #fit
    end
  end

  -- Returns the terms of the waiters that have any, by their leases. This reads the whole queue.
  function waiting_terms()
    local all, found = call('HGETALL', waiters), {}
    for at = 1, #all, 2 do
      if all[at + 1]:find('terms', 1, true) then found[all[at]] = terms_of(cjson.decode(all[at + 1]).info) end
    end
    return found
  end

  -- Moves a waiter forward. The tickets stay in their places, because they give the order, also to older versions.
  function move_up(lease, place)
    local passed, moves = call('ZRANGE', queue, place, call('ZRANK', queue, lease), 'WITHSCORES'), {}
    for at = 1, #passed, 2 do moves[at], moves[at + 1] = passed[at + 1], passed[at - 2] or lease end
    in_batches('ZADD', queue, moves)
    set_field('told', int(math.min(tonumber(fields.told or 0), passed[2] - 1)))
  end

  -- Moves all waiters that ignore pauses to the head of the queue. Returns the place of a new one with these terms.
  local function pass_pause(terms)
    local line, known, passing, place = call('ZRANGE', queue, 0, -1), waiting_terms(), 0, 0
    for _, first in ipairs({true, false}) do
      for _, lease in ipairs(line) do
        local other = known[lease] or {}
        if other.ignore_pause and (other.first or false) == first then
          if call('ZRANK', queue, lease) > passing then move_up(lease, passing) end
          passing = passing + 1
        end
      end
      if first or not terms.first then place = passing end
    end
    return place
  end

  -- Returns the place ahead of other waiters to which its terms entitle a new caller, as in src/model/queue.rs.
  function place_ahead(ask)
    local terms = ask.terms
    if not terms.first and not terms.ignore_pause then return end
    local paused = crowd_of_holds().paused
    local place = paused and terms.ignore_pause and pass_pause(terms)
    if call('ZSCORE', queue, ask.lease) or not place and not terms.first then return end
    if terms.replace and terms.ignore_pause then place = 0 end
    if not place then
      local known = waiting_terms()
      place = 0
      for at, lease in ipairs(call('ZRANGE', queue, 0, -1)) do
        local other = known[lease] or {}
        if other.first and not terms.replace or paused and other.ignore_pause and place == at - 1 then place = at end
      end
    end
    if place < call('ZCARD', queue) then return place end
  end
end

-- Obstacles, as in src/model/terms.rs -----------------------------------------------------------------------

local belongs_to, is_kept_out, may_supersede, obstacle, dismiss_all
local apply_terms, note_owner, take_back, note_removal, remove_waiter
do
  local REMOVAL_KEPT = 86400000000 -- microseconds, as in the model

  function belongs_to(hold, owner)
    local terms = terms_of(hold.info)
    return terms.owner == owner and terms.ttl_ms and find_level(hold.lease) and not hold.revoked
  end

  local function superseded(own, newest)
    if not is_lower(own, newest) then return end
    local state = newest == fields.sequence and 'newer has held' or 'newer waits'
    for _, hold in ipairs(holds) do
      if #hold.levels > 0 and terms_of(hold.info).sequence == newest then state = 'newer holds' end
    end
    return {'refused', 'lost', state, newest}
  end

  -- Returns whether an owner has acquired the key, as in src/model/terms.rs.
  local function is_known(name)
    local since = fields.forgotten and cjson.decode(fields.forgotten).fence or -1
    for _, owner in ipairs(cjson.decode(fields.owners or '[]')) do
      if owner.name == name and tonumber(owner.fence) > since then return true end
    end
  end

  -- Notes that the lease with the fencing token `token` belongs to the owner `name`.
  function note_owner(name, token)
    local owners, is_held, latest, kept, holding = cjson.decode(fields.owners or '[]'), {}, {}, {}, {}
    for _, hold in ipairs(holds) do is_held[hold.fence] = true end
    for _, owner in ipairs(owners) do
      if owner.fence == token then return end
      latest[owner.name] = owner
    end
    for _, owner in ipairs(owners) do
      if is_held[owner.fence] then
        holding[#holding + 1] = owner
      elseif latest[owner.name] == owner then
        kept[#kept + 1] = owner
      end
    end
    local bytes = 0
    for _, owner in ipairs(kept) do bytes = bytes + #owner.name end
    while #kept > MAX_FORMER_OWNERS or bytes > MAX_FORMER_BYTES do bytes = bytes - #table.remove(kept, 1).name end
    for _, owner in ipairs(holding) do kept[#kept + 1] = owner end
    kept[#kept + 1] = {name = name, fence = token}
    set_field('owners', cjson.encode(kept))
  end

  function is_kept_out(terms) return not terms.ignore_pause and crowd_of_holds().paused end

  function may_supersede(one, other) return not (other.ignore_pause and is_kept_out(one)) end

  -- Returns the refusal of a request that may neither get the key nor wait for it, or nil.
  function obstacle(ask)
    local terms, newest = ask.terms, fields.sequence
    if ask.level ~= ask.lease then return superseded(terms.sequence, newest) end
    for _, removal in ipairs(cjson.decode(fields.removed or '[]')) do
      if removal.lease == ask.lease then return {'refused', 'lost', 'removed', removal.by} end
    end
    for _, hold in ipairs(terms.owner and holds or {}) do
      if belongs_to(hold, terms.owner) then return {'refused', 'lost', 'owned', hold.lease, encode(hold)} end
    end
    if terms.owner and not terms.ttl_ms and is_known(terms.owner) then return {'refused', 'lost', 'ended'} end
    if not terms.sequence then return end
    local rivals = waiting_terms()
    for _, hold in ipairs(holds) do
      local other = terms_of(hold.info)
      if other.tentative and find_level(hold.lease) then rivals[hold.lease] = other end
    end
    for _, other in pairs(rivals) do
      if (not newest or is_lower(newest, other.sequence)) and may_supersede(other, terms) then newest = other.sequence end
    end
    return superseded(terms.sequence, newest)
  end

  local function dismiss(lease)
    leave_queue(lease)
    tell(lease, 'dismissed')
  end

  -- Sends away the waiters with a lower build number than `terms`, and those of `owner`. Both may be missing.
  function dismiss_all(terms, owner)
    for lease, other in pairs((terms.sequence or owner) and waiting_terms() or {}) do
      local is_older = is_lower(other.sequence, terms.sequence) and may_supersede(terms, other)
      if is_older or owner and other.owner == owner then dismiss(lease) end
    end
  end

  function apply_terms(lease, terms)
    local before = fields.sequence
    local number = not terms.tentative and terms.sequence or nil
    if not fields.sequence or is_lower(fields.sequence, number) then set_field('sequence', number) end
    -- The number has to stay, even if another lease of the same build is taken back.
    for _, hold in ipairs(number and holds or {}) do
      local has_number = terms_of(hold.info).sequence == number
      for _, level in ipairs(hold.levels) do
        has_number = has_number or level.step ~= nil and level.step.build_number == number
      end
      if has_number then
        hold.sequence_before, changed['h:' .. hold.lease] = number, hold
        if hold.lease == lease then hold.sequence_before = before end
      end
    end
    -- No pause keeps this request out, whatever its terms.
    dismiss_all({sequence = terms.sequence, ignore_pause = true}, terms.ttl_ms and terms.owner)
  end

  -- Undoes what the grant of a level has noted about its build and its owner.
  function take_back(id)
    local hold, _, level = find_level(id)
    if not hold then return end
    local is_unentered = id == hold.lease and #hold.levels == 1
    local own = level.step and level.step.build_number or is_unentered and terms_of(hold.info).sequence
    if own and own == fields.sequence then set_field('sequence', hold.sequence_before) end
    if not (is_unentered and fields.owners) then return end
    local owners = cjson.decode(fields.owners)
    for at = #owners, 1, -1 do
      if owners[at].fence == hold.fence then
        table.remove(owners, at)
        set_field('owners', #owners > 0 and cjson.encode(owners) or nil)
      end
    end
  end

  -- Forgets that a waiter was removed. With `by`, notes that this user has removed it now.
  function note_removal(lease, by)
    local kept = {}
    for _, removal in ipairs(cjson.decode(fields.removed or '[]')) do
      if removal.lease ~= lease and (not by or now < removal.at + REMOVAL_KEPT) then kept[#kept + 1] = removal end
    end
    kept[#kept + 1] = by and {lease = lease, at = int(now), by = by}
    set_field('removed', #kept > 0 and cjson.encode(kept) or nil)
  end

  function remove_waiter(lease, by)
    if find_level(lease) then return {'held'} end
    dismiss(lease)
    note_removal(lease, by)
    return {'removed'}
  end
end

-- The ends of levels and holds ------------------------------------------------------------------------------

local remove_level, note_last_run, prune, unlock_lease
do
  -- Removes a level. The end of a step raises the fence, like that of a hold.
  function remove_level(hold, place)
    if table.remove(hold.levels, place).step then fence = fence + 1 end
    changed['h:' .. hold.lease] = hold
  end

  -- Notes if the last run has left the lease of a script. An unlock that has waited for it then takes effect.
  function note_last_run(hold)
    if hold.entered and (#hold.levels == 0 or #hold.levels == 1 and hold.levels[1].id == hold.lease) then
      hold.attended, hold.entered = false, nil
      if hold.revoked then hold.levels = {} end
      changed['h:' .. hold.lease] = hold
    end
  end

  -- Removes ended levels and holds, waiters that did not take an offer in time, and waiters without a sign of life.
  --
  -- Keeps the caller in the queue: its call is a sign of life, and it can still take an offer that it was slow to take.
  -- In the grace, the times may be those of an old snapshot, and no waiter can take an offer.
  function prune(caller)
    if is_in_grace then return end
    local at = 1
    while at <= #holds do
      local hold = holds[at]
      local was_cooling = #hold.levels == 0
      local last = was_cooling and tonumber(hold.hold_until or now) or 0
      for _, level in ipairs(hold.levels) do last = math.max(last, tonumber(level['until'])) end
      for place = #hold.levels, 1, -1 do
        if not is_before(hold.levels[place]['until']) then
          remove_level(hold, place)
        end
      end
      note_last_run(hold)
      if #hold.levels > 0 then
        at = at + 1
      else
        local kept = is_before(hold.hold_until) and not hold.revoked
        if not was_cooling then
          count('expiries')
          count_end(hold, math.min(last, now), LOST)
        end
        if not (was_cooling and (kept or hold.pause)) then
          -- The hold may have ended long before this call.
          note(was_cooling and 'cooled' or 'expired', hold, hold.granted_at, nil, math.min(last, now))
        end
        if kept then at = at + 1 else finish(at) end
      end
    end
    for lease, since in pairs(offered) do
      if lease ~= caller and since + OFFER <= now then leave_queue(lease) end
    end
    for _, lease in ipairs(call('ZRANGEBYSCORE', life, '-inf', int(now))) do
      if lease ~= caller then leave_queue(lease) end
    end
  end

  -- Asks an attended holder to give the key back, or takes it at once if `force` is set. An unattended or cooling lease
  -- ends at once, too. Returns the event, or nil if nothing has changed.
  function unlock_lease(lease, force, by)
    local hold, at = find(lease)
    if not hold then return end
    local ends = force or not hold.attended or #hold.levels == 0
    local word, text = ends and 'evicted' or 'revoked', nil
    if hold.pause then
      text = event('resumed', hold, now - tonumber(hold.granted_at), nil, by)
      local lasts_longer = tonumber(hold.hold_until) > tonumber(fields.resumed_until or 0)
      if lasts_longer and by:find('"exemption":true', 1, true) then set_field('resumed_until', hold.hold_until) end
    elseif ends or not hold.revoked then
      note(word, hold, hold.granted_at, by)
      text = noted[#noted]
      if ends then count('evictions') else hold.revoked, changed['h:' .. lease] = true, hold end
    end
    if ends then finish(at) end
    if ends and #hold.levels > 0 then count_end(hold, now, LOST) end
    for _, level in ipairs(hold.levels) do tell(level.id, word) end
    return text
  end
end

-- Other keys ------------------------------------------------------------------------------------------------

local may_be_paused, retire
do
  local LONG_OVER = 60000000 -- microseconds after a key's last lease ended; a live holder or waiter has called by then
  local RETIRED = 4 -- maximum number of abandoned keys that get a TTL in one call

  -- Returns the part of a key's names between the store's prefix and the part's name. Must match RedisStore::part_name().
  local function stem(of)
    local tag = of:gsub('[%c{}%%\128-\255]', function(byte) return ('%%%02X'):format(byte:byte()) end)
    return ':{' .. tag .. '}:'
  end

  -- Returns the start of all names that belong to another key.
  local function start_of(other) return record:sub(1, -#(stem(key) .. 'record') - 1) .. stem(other) end

  -- Returns 1 if a pause may include this key although its record does not say so.
  --
  -- In a cluster, the list of pauses is on another node. A user may also lack access to it. A node of a quorum may have
  -- lost it.
  function may_be_paused()
    if fields.pauses_seen then return 0 end
    if node then return 1 end
    local list = redis.pcall('HGETALL', start_of('dlock:pauses') .. 'record')
    if list.err then return 1 end
    for at = 1, #list, 2 do
      if list[at]:sub(1, 2) == 'h:' then return 1 end
    end
    return 0
  end

  -- Returns when the last lease or sign of life of another key ends, and the fields of its record.
  --
  -- Returns nothing if that cannot be read: the slot is moving to another node, or a newer version wrote the record.
  local function last_use(others_record, others_life)
    local found, signs = redis.pcall('HGETALL', others_record), redis.pcall('ZRANGE', others_life, -1, -1, 'WITHSCORES')
    if found.err or signs.err then return end
    local last, values = tonumber(signs[2] or 0), {}
    for at = 1, #found, 2 do
      values[found[at]] = found[at + 1]
      if found[at] == 'layout' and tonumber(found[at + 1]) > LAYOUT then return end
      if found[at]:sub(1, 2) == 'h:' then
        local is_read, hold = pcall(cjson.decode, found[at + 1])
        if not is_read then return end
        hold.levels = hold.levels or {}
        last = math.max(last, ends_at(hold))
      end
    end
    return math.max(last, needed_until(values.success, values.period_ms)), values
  end

  -- Sets a TTL on keys whose holders and waiters all died and that no caller has requested since.
  function retire()
    for _, other in ipairs(call('ZRANGEBYSCORE', in_use, '-inf', int(now - LONG_OVER), 'LIMIT', 0, RETIRED)) do
      local start = start_of(other)
      local last, values = last_use(start .. 'record', start .. 'life')
      if last and last <= now - LONG_OVER then
        call('EXPIRE', start .. 'record', time_to_keep(values, start .. 'events'))
        -- The dead waiters go at once. A new waiter could join a queue with a TTL, and be evicted with it.
        for _, part in ipairs({'queue', 'waiters', 'life'}) do call('DEL', start .. part) end
        call('ZREM', in_use, other)
      else
        call('ZADD', in_use, int(last or now), other)
      end
    end
  end
end

-- Acquire ---------------------------------------------------------------------------------------------------

local acquire
do
  local AHEAD = 10000000 -- microseconds, MAX_CLOCK_SKEW in the model

  -- Returns the grant of the level `id`. A step has a fencing token of its own, which the runs nested in it share.
  local function granted(hold, id)
    local token = hold.fence
    for _, level in ipairs(id ~= hold.lease and hold.levels or {}) do token = level.step and level.step.fence or token end
    return {'granted', token, #hold.levels, int(math.max(tonumber(hold.granted_at) - tonumber(hold.asked_at), 0)),
      may_be_paused(), hold.slot or hold.mode == 'exclusive' and 1 or 0}
  end

  -- Returns whether the fence differs from the one that the caller expects.
  local function contradicts(ask)
    if not ask.if_fence then return false end
    if ask.fence then return tonumber(ask.if_fence) < fence end
    return ask.if_fence ~= int(fence)
  end

  -- Returns the refusal if a proposed fence cannot be used, or nil.
  local function objection(ask)
    local ahead = tonumber(ask.fence) - now
    if ahead >= AHEAD then return {'refused', 'ahead', int(ahead)} end
    if not ask.again and tonumber(ask.fence) <= fence then return {'refused', 'fence', int(fence)} end
  end

  -- Raises the fence for a grant, and returns the fencing token of that grant.
  local function next_fence(ask)
    -- A counter alone would repeat values after a failover or a restored snapshot. The clock does not.
    local own = tonumber(ask.fence or math.max(fence + 1, now))
    fence = math.max(fence, own)
    return int(own)
  end

  -- Returns the number of levels around a run that enters a hold, and whether it has to wait, as in src/model/reentry.rs.
  local function look_around(hold, terms, shares_turn)
    local around, depth, has_rival = {}, 0, false
    for _, id in ipairs(terms.inside or {}) do around[id] = true end
    local waits_for_old = around[hold.lease] or terms_of(hold.info).ttl_ms
    for _, level in ipairs(hold.levels) do
      if around[level.id] and level.id ~= hold.lease and not level.run then waits_for_old = false end
    end
    for _, level in ipairs(hold.levels) do
      if level.id == hold.lease or around[level.id] or not (waits_for_old or level.run) then
        depth = depth + 1
      elseif not (shares_turn and level.run and level.run.shared) then
        has_rival = true
      end
    end
    return math.max(depth, 1), has_rival
  end

  local function enter_again(ask)
    local hold, refusal = find(ask.lease), obstacle(ask)
    if refusal then return refusal end
    if not hold or #hold.levels == 0 or hold.revoked then return {'refused', 'lost'} end
    local terms, inner = ask.terms, ask.mode
    if terms.owner and not belongs_to(hold, terms.owner) then return {'refused', 'lost'} end
    local is_inside = not (terms.inside and terms_of(hold.info).ttl_ms)
    for _, id in ipairs(terms.inside or {}) do is_inside = is_inside or find_level(id) == hold end
    if not is_inside then return {'refused', 'lost'} end
    if contradicts(ask) then return {'refused', 'fence', int(fence)} end
    local contained = hold.mode == 'exclusive' or hold.mode == inner
      or type(hold.mode) == 'table' and type(inner) == 'table'
    if not contained then return {'refused', 'narrower', cjson.encode({mode = hold.mode})} end
    local is_step = terms.owner and not terms.ttl_ms
    local run = (is_step or terms.nested) and {info = ask.info, shared = inner == 'shared' and not is_step or nil} or nil
    local depth, has_rival = #hold.levels, false
    if run then depth, has_rival = look_around(hold, terms, run.shared) end
    if depth > tonumber(ask.max_reentry) then return {'refused', 'too deep', ask.max_reentry} end
    if has_rival then return {'busy', 0, int(now), hold.lease, encode(hold)} end
    refusal = ask.fence and objection(ask)
    if refusal then return refusal end
    -- An older version may have acquired the lease.
    if terms.owner then note_owner(terms.owner, hold.fence) end
    local step
    if is_step then
      step = {fence = next_fence(ask), process = cjson.decode(ask.info).process, build_number = terms.sequence}
      if terms.sequence then hold.sequence_before = fields.sequence end
    end
    apply_terms(ask.lease, ask.terms)
    hold.levels[#hold.levels + 1] = {id = ask.level, ticket = next_ticket(), ['until'] = later(ask.ttl), step = step,
      run = run}
    if ask.min_hold ~= '0' then
      hold.hold_until = int(math.max(tonumber(hold.hold_until or 0), now + tonumber(ask.min_hold)))
    end
    if (terms.owner or terms.nested) and not hold.attended then hold.attended, hold.entered = true, true end
    changed['h:' .. hold.lease] = hold
    return granted(hold, ask.level)
  end

  -- Returns the lowest number of a slot that no hold has.
  local function free_slot()
    local used, slot = {}, 1
    for _, hold in ipairs(holds) do used[hold.slot or 0] = true end
    while used[slot] do slot = slot + 1 end
    return slot
  end

  local function grant(ask, ticket)
    local asked_at = int(now)
    if ticket then
      local waiter = call('HGET', waiters, ask.lease)
      if waiter then asked_at = cjson.decode(waiter).asked_at end
      leave_queue(ask.lease)
    end
    local hold = {lease = ask.lease, mode = ask.mode, fence = next_fence(ask), granted_at = int(now), asked_at = asked_at,
      levels = {{id = ask.level, ticket = ticket or next_ticket(), ['until'] = later(ask.ttl)}},
      attended = ask.attended, revoked = false, info = ask.info}
    if ask.min_hold ~= '0' then hold.hold_until = later(ask.min_hold) end
    if type(ask.mode) == 'table' then hold.slot = free_slot() end
    hold.sequence_before = ask.terms.sequence and fields.sequence
    apply_terms(ask.lease, ask.terms)
    if ask.terms.owner and ask.terms.ttl_ms then note_owner(ask.terms.owner, hold.fence) end
    holds[#holds + 1] = hold
    changed['h:' .. ask.lease] = hold
    count('grants')
    note('granted', hold, asked_at)
    return granted(hold, ask.level)
  end

  -- Returns the caller's ticket if it is in the queue, and whether it fits all holders and all waiters ahead of it.
  --
  -- `place` is where a new waiter would stand, if that is not the end.
  local function admits(ask, place)
    if ask.fence then
      -- The queues of a quorum's nodes may differ in order, so a waiter must not wait for another waiter here.
      local ticket = call('ZSCORE', queue, ask.lease) or nil
      return ticket, fits(crowd_of_holds(), ask) and (ask.again or ticket or (place or call('ZCARD', queue)) == 0)
    end
    if place then
      local fit, _, crowd = line_up(place)
      return nil, #fit == place and fits(crowd, ask)
    end
    local fit, misfit, crowd = line_up(nil, ask.lease)
    local ticket = (#fit > 0 or misfit) and call('ZSCORE', queue, ask.lease) or nil
    local admitted = not ticket and not misfit and fits(crowd, ask)
    for _, lease in ipairs(fit) do admitted = admitted or lease == ask.lease end
    return ticket, admitted
  end

  -- Returns the build number in the data of a user, and the key for which it counts if that is another one.
  local function build_of(info)
    local main, number = info:match('"build_of":%[(".-"),(%d+)%]')
    return number or terms_of(info).sequence, main
  end

  -- Returns the same for the step inside a hold, or else for the hold.
  local function build_in(hold)
    for _, level in ipairs(hold.levels) do
      if level.step and level.step.build_number then return level.step.build_number end
    end
    return build_of(hold.info)
  end

  -- Tells whether a run with a schedule may stop a holder, as in src/model/terms.rs.
  local function is_for_time_before(hold, time)
    if not is_scheduled(hold) then return tonumber(hold.asked_at) < time end
    local starts = fields.starts and cjson.decode(fields.starts)
    return starts and tonumber(starts.fence) == tonumber(hold.fence) and tonumber(starts.time) < time
  end

  -- Tells whether a request may replace the one with this data, as far as their jobs matter.
  local function is_within_reach(ask, info)
    if not ask.terms.own_job then return true end
    local own, other = cjson.decode(ask.info), cjson.decode(info)
    local job = own.scheduled and key or own.job_of
    return job and job == (other.scheduled and key or other.job_of)
  end

  -- Makes room for a request with --replace, as in src/model/terms.rs.
  local function replace(ask)
    local by, queued = without_process(ask.info), call('HGET', waiters, ask.lease)
    local number, main = build_of(ask.info)
    local known = queued and {} or waiting_terms()
    for _, lease in ipairs(next(known) and call('ZRANGE', queue, 0, -1) or {}) do
      if known[lease] and known[lease].replace and may_supersede(ask.terms, known[lease]) then
        local info = cjson.decode(call('HGET', waiters, lease)).info
        local other, others_main = build_of(info)
        local is_rival = not number or not other or other == number and others_main == main
        if is_rival and is_within_reach(ask, info) then remove_waiter(lease, by) end
      end
    end
    if is_kept_out(ask.terms) then return end
    local asked_at = queued and tonumber(cjson.decode(queued).asked_at) or math.huge
    local spares_since = ask.terms.spares_since
    for _, hold in ipairs({unpack(holds)}) do
      local other, others_main = build_in(hold)
      local is_older = tonumber(hold.asked_at) <= asked_at and (not spares_since or is_for_time_before(hold, spares_since))
        and (not number or others_main == main and is_lower(other, number)) and is_within_reach(ask, hold.info)
      if is_older and not hold.pause and not hold.revoked then unlock_lease(hold.lease, false, by) end
    end
  end

  function acquire(ask)
    local hold = find_level(ask.level)
    if hold then
      -- Write the hold again, so that a WAIT after this call covers it.
      changed['h:' .. hold.lease] = hold
      return granted(hold, ask.level)
    end
    hold = find(ask.lease)
    if ask.again and hold then
      -- Adds a level to a lease that other nodes have already granted.
      hold.levels[#hold.levels + 1] = {id = ask.level, ticket = next_ticket(), ['until'] = later(ask.ttl)}
      changed['h:' .. hold.lease] = hold
      return granted(hold, ask.level)
    end
    if is_in_grace and not hold and not is_entry_of_host() then
      if ask.good_for ~= '0' then call('ZADD', life, 'XX', later(ask.good_for), ask.lease) end
      return {'grace'}
    end
    if ask.level ~= ask.lease and not ask.again then return enter_again(ask) end
    -- The first level has ended, but other levels or the cooling go on. This is a late duplicate of the first request.
    if hold then return {'refused', 'lost'} end
    local refusal = not ask.again and obstacle(ask)
    if refusal then
      leave_queue(ask.lease)
      return refusal
    end
    if contradicts(ask) then return {'refused', 'fence', int(fence)} end
    if ask.terms.replace and ask.good_for ~= '0' and not ask.if_fence then replace(ask) end
    local place = place_ahead(ask)
    local ticket, admitted = admits(ask, place)
    if admitted and not (ask.if_fence and crowd_of_holds().count > 0) then
      return ask.fence and objection(ask) or grant(ask, ticket and int(ticket))
    end
    -- The next grant changes the fence, so waiting for an old fence is useless.
    if ask.good_for == '0' or ask.if_fence then
      if ticket then leave_queue(ask.lease) end
      local busy = {'busy', call('ZCARD', queue), int(now)}
      for _, other in ipairs(holds) do
        busy[#busy + 1], busy[#busy + 2] = other.lease, encode(other)
      end
      return busy
    end
    if not ticket then
      call('ZADD', queue, next_ticket(), ask.lease)
      is_queue_empty = false
      call('HSET', waiters, ask.lease, cjson.encode({mode = ask.mode, asked_at = int(now), info = ask.info}))
      if place then move_up(ask.lease, place) end
      dismiss_all(ask.terms)
    end
    call('ZADD', life, later(ask.good_for), ask.lease)
    return {'queued', call('ZRANK', queue, ask.lease)}
  end
end

-- Renew and release -----------------------------------------------------------------------------------------

local renew, reclaim, expire, release, withdraw
do
  -- Extends a level. Never shortens it, and never revives a level that has ended.
  function renew(id, ttl)
    local hold, _, level = find_level(id)
    if not hold then return {'not yours'} end
    if hold.revoked then return {'revoked'} end
    level['until'] = int(math.max(tonumber(level['until']), now + tonumber(ttl)))
    changed['h:' .. hold.lease] = hold
    return {'until', level['until']}
  end

  -- Lets a level expire now, because its holder has died.
  function expire(id)
    local hold, _, level = find_level(id)
    if not hold then return {'not yours'} end
    level['until'], changed['h:' .. hold.lease] = int(now), hold
    prune(nil)
    return {'freed'}
  end

  -- Returns whether the history shows that a hold was released or unlocked.
  local function has_ended(hold)
    local texts = call('LRANGE', events, 0, -1)
    for _, text in ipairs(cjson.decode(fields.interventions or '[]')) do texts[#texts + 1] = text end
    for _, text in ipairs(texts) do
      local past = cjson.decode(text)
      local is_end = past.kind == 'released' or past.kind == 'revoked' or past.kind == 'evicted'
      if is_end and past.fence == hold.fence then return true end
    end
  end

  -- Returns whether two holds cannot have had the key at the same time.
  local function exclude(one, other)
    if one.pause or other.pause or one.mode == 'shared' and other.mode == 'shared' then return false end
    return type(one.mode) ~= 'table' or type(other.mode) ~= 'table' or one.slot == other.slot
  end

  -- Adds a hold without levels. Returns false if another holder has had the key since its grant.
  local function put_back(hold)
    local token = tonumber(hold.fence)
    -- Tokens come from the clock, so only a grant in this life raises the fence beyond its beginning.
    local was_granted = fence > token and (hold.mode == 'exclusive' or fence >= life_began)
    if was_granted or has_ended(hold) then return false end
    for _, other in ipairs(holds) do
      -- A holder with a lower token had ended before this grant, and only the old data has revived it.
      if exclude(hold, other) and not (is_in_grace and tonumber(other.fence) < token) then return false end
    end
    for at = #holds, 1, -1 do
      local other = holds[at]
      if exclude(hold, other) then
        finish(at)
        if #other.levels > 0 then count_end(other, now) end
      end
    end
    fence = hold.mode == 'exclusive' and token or math.max(fence, token)
    leave_queue(hold.lease)
    local terms = terms_of(hold.info)
    holds[#holds + 1] = hold
    if terms.owner and terms.ttl_ms then note_owner(terms.owner, hold.fence) end
    if terms.sequence and not terms.tentative then apply_terms(hold.lease, terms) end
    count('grants')
    noted[#noted + 1] = event('granted', hold, hold.granted_at - hold.asked_at, nil, nil, tonumber(hold.granted_at))
    return true
  end

  -- Stores a level again that an earlier life of the server has granted. `text` is its hold, as the caller has last seen it.
  -- `starts` has the attempts of the job if the level has begun one, and is otherwise ''.
  --
  -- The first level comes back with any other. It may have no process, and the end of the other must not end the lease.
  function reclaim(id, ttl, lease, text, starts)
    local hold, former = find(lease), cjson.decode(text)
    local levels = former.levels
    if not hold then
      hold, former.lease, former.levels = former, lease, {}
      if not put_back(hold) then return {'not yours'} end
    elseif #hold.levels == 0 or id == lease and hold.ending then
      return {'not yours'}
    end
    for _, level in ipairs(levels) do
      if (level.id == id or level.id == lease and not hold.ending) and not find_level(level.id) then
        level.ticket = next_ticket()
        table.insert(hold.levels, level.id == lease and 1 or #hold.levels + 1, level)
        if level.step then fence = math.max(fence, tonumber(level.step.fence)) end
      end
    end
    if former.entered and not hold.attended then hold.attended, hold.entered = true, true end
    if starts ~= '' then set_field('starts', starts) end
    changed['h:' .. lease] = hold
    return renew(id, ttl)
  end

  -- Notes how a level has ended, as in src/model/past.rs. Returns the event for the end of its lease, and its ending.
  local function note_ending(hold, id, own)
    local is_outermost, ending = id == hold.lease, hold.ending or own
    local is_job = hold.mode == 'exclusive' and (is_outermost or hold.ending)
    if is_outermost and #hold.levels > 0 then hold.ending = ending end
    local secondary = not is_job and is_success(ending)
    local text = event('released', hold, now - tonumber(hold.granted_at), ending, nil, nil, secondary)
    if is_outermost and is_job and is_success(own) then
      changed.success = text
      if cjson.decode(own).scheduled then changed.scheduled_success = text end
    elseif secondary and #hold.levels == 0 then
      changed.secondary_success = now
    end
    return text, ending
  end

  -- Returns whether nothing has happened to the key since the grant of this hold.
  local function is_last_event(hold)
    for _, other in ipairs(holds) do
      if other ~= hold and not other.pause then return false end
    end
    return tonumber(hold.fence) == fence and not hold.revoked
  end

  -- Leaves the queue, or removes one level. Removing the last level ends the hold.
  function release(id, own)
    own = own ~= '' and own or nil
    local hold, at, _, place = find_level(id)
    if not hold then
      local recorded = fields.success and is_success(own) and cjson.decode(own).once_per and cjson.decode(fields.success)
      if recorded and recorded.lease == id:sub(1, 8) then
        -- Write the success again, so that a WAIT after this call covers it.
        changed.success = fields.success
        return {'freed'}
      end
      if not call('ZSCORE', queue, id) then return {'not yours'} end
      leave_queue(id)
      return {'unqueued'}
    end
    remove_level(hold, place)
    note_last_run(hold)
    if hold.revoked then call('DEL', wake .. id) end
    local text, ending = note_ending(hold, id, own)
    if #hold.levels > 0 then return {'left'} end
    if not ending and id == hold.lease and is_last_event(hold) then
      -- The server may have evicted the grant.
      local last = call('LRANGE', events, 0, 0)[1]
      if last and cjson.decode(last).fence == hold.fence then call('LTRIM', events, 1, -1) end
    else
      noted[#noted + 1] = text
    end
    if ending then note_attempt(hold, text) end
    -- If no command ran, there is no reason to keep the key taken for the minimum hold time.
    local is_cooling = is_before(hold.hold_until) and not hold.revoked
      and ending and not cjson.decode(ending).not_started
    if is_cooling or op ~= 'withdraw' then count_end(hold, now, nil, ending) end
    if is_cooling then return {'cooling'} end
    finish(at)
    return {'freed'}
  end

  -- Undoes a grant or leaves the queue after most nodes of a quorum refused the proposal. Also removes the events of the
  -- grant, because the key was never held.
  function withdraw(lease)
    local hold, before = find(lease), #noted
    take_back(lease)
    local answer = release(lease, '')
    if answer[1] ~= 'freed' or not hold then return answer end
    local kept = {}
    for _, text in ipairs(call('LRANGE', events, 0, -1)) do
      local event = cjson.decode(text)
      if event.lease ~= lease:sub(1, 8) or event.fence ~= hold.fence then kept[#kept + 1] = text end
    end
    call('DEL', events)
    if #kept > 0 then
      call('RPUSH', events, unpack(kept))
      if not is_kept() then call('EXPIRE', events, KEPT) end
    end
    noted[before + 1] = nil
    counts.grants = (counts.grants or tonumber(fields.grants or 1)) - 1
    return answer
  end
end

-- Unlock, pause and forget ----------------------------------------------------------------------------------

local unlock, pause, forget
do
  -- Unlocks the leases in the arguments from number `first` on. The events record who asked for it.
  function unlock(force, by, first)
    local ended, told = 0, 0
    for number = first, #ARGV do
      local text = unlock_lease(ARGV[number], force, by)
      if text then note_intervention(text) end
      if find(ARGV[number]) then told = told + 1 elseif text then ended = ended + 1 end
    end
    return {'unlocked', ended, told}
  end

  -- Adds a holder without levels, so that the key is not granted for a time. `instead_of` is a level that was granted the
  -- key by mistake.
  function pause(ask)
    if ask.instead_of then take_back(ask.instead_of) end
    local before = #noted
    if ask.instead_of and release(ask.instead_of, '')[1] == 'freed' and #noted > before then
      noted[#noted] = noted[#noted]:sub(1, -2) .. ',"withdrawn":true}'
    end
    local hold = find(ask.lease)
    -- A client that found the pause in the list may repeat it.
    local is_known = hold and hold.info == ask.info
    if hold then
      hold.hold_until, hold.info = later(ask.left), ask.info
    else
      hold = {lease = ask.lease, mode = 'exclusive', fence = ask.fence, granted_at = int(now), asked_at = int(now),
        levels = {}, hold_until = later(ask.left), attended = false, revoked = false, info = ask.info, pause = ask.pattern}
      holds[#holds + 1] = hold
    end
    if not is_known then note_intervention(event('paused', hold, tonumber(ask.left))) end
    changed['h:' .. hold.lease] = hold
    changed.pauses_seen = '1'
    return {'paused'}
  end

  -- Removes the past of a free key, as in src/model/past.rs. `job_fields` has the names of its job's fields, with blanks.
  function forget(state, job_fields)
    for _, hold in ipairs(holds) do
      if not hold.pause then return {'held'} end
    end
    local of_pauses = {}
    for _, text in ipairs(cjson.decode(fields.interventions or '[]')) do
      local kind = cjson.decode(text).kind
      if kind == 'paused' or kind == 'resumed' then of_pauses[#of_pauses + 1] = text end
    end
    local past = 'success secondary_success sequence refused interventions owners ' .. job_fields
    for field in past:gmatch('%S+') do
      fields[field], changed[field], gone[#gone + 1] = nil, nil, field
    end
    if #of_pauses > 0 then changed.interventions = cjson.encode(of_pauses) end
    call('DEL', events)
    restart_tally(cjson.decode(state))
    noted, changed.forgotten = {}, state
    next_ticket()
    return {'forgotten'}
  end
end

-- Jobs ------------------------------------------------------------------------------------------------------

-- The rules of a job are in Rust alone, and job.rs writes their results with this operation.
--
-- Sets the fields in `values` if those in `expected` are unchanged. Both are JSON objects, in which false stands for a
-- missing field. `values` is '' if the rule had no effect. `added` is an event for the history, or ''.
local function set_fields(expected, values, added)
  if values == '' then return {'no effect'} end
  for name, text in pairs(cjson.decode(expected)) do
    if (changed[name] or fields[name] or false) ~= text then return {'changed'} end
  end
  for name, text in pairs(cjson.decode(values)) do set_field(name, text or nil) end
  if added ~= '' then noted[#noted + 1] = added end
  -- The ticket is a write even if the values are the same, so a WAIT after this call covers them.
  next_ticket()
  return {'noted'}
end

-- Sets fields if the level `id` holds the key and was not asked to release it.
local function note_start(id, values)
  local hold = find_level(id)
  if not hold then return {'not yours'} end
  if hold.revoked then return {'revoked'} end
  return set_fields('{}', values, '')
end

-- Nodes of a quorum -----------------------------------------------------------------------------------------

local restore, note_tenure
do
  -- Takes over the parts of a key's past that other nodes of a quorum have, as far as they are newer.
  function restore(past)
    local function number(text, name) return text and tonumber(cjson.decode(text)[name]) or 0 end
    -- The key was forgotten after the caller has read it.
    if number(fields.forgotten, 'at') > number(past.forgotten, 'at') then return {'outdated'} end
    if #raw == 0 then set_field('forgotten', past.forgotten) end
    local ages = {success = 'fence', scheduled_success = 'fence', attempt = 'fence', starts = 'fence', schedule = 'at',
      dismissed = 'until'}
    for field, age in pairs(ages) do
      if number(past[field], age) > number(changed[field] or fields[field], age) then set_field(field, past[field]) end
    end
    if not fields.sequence or is_lower(fields.sequence, past.sequence) then set_field('sequence', past.sequence) end
    -- The caller's tally lacks the runs that have ended after its read.
    if past.tally and #holds == 0 and fence <= tonumber(past.fence) then
      local tally = cjson.decode(past.tally)
      tally.ended = tonumber(fields.grants or 0)
      set_field('tally', cjson.encode(tally))
    end
    -- So do its owners.
    if past.owners and #holds == 0 and fence <= tonumber(past.fence) then set_field('owners', past.owners) end
    -- A later 'forget' outdates the past by this fence.
    if #holds == 0 then fence = math.max(fence, tonumber(past.fence)) end
    return {'restored'}
  end

  -- Updates what a voter of a quorum knows about itself. Returns nothing if it must not vote for this list.
  --
  -- A voter stores since when it has been running without a restart, and the longest TTL of leases that may still live.
  -- After a restart it may have forgotten leases for that long. The caller that counts the votes takes this into account.
  -- While leases may live that one node list agreed to, the voter does not vote for another list: majorities of two lists
  -- may have no node in common.
  function note_tenure(ttl, list)
    if is_entry_of_host() then ttl = 0 end
    local known, longest = {}, 0
    local all = call('HGETALL', node)
    for at = 1, #all, 2 do known[all[at]] = all[at + 1] end
    local listed = tonumber(known.listed or 0)
    if list and known.list and known.list ~= list and listed > now then return end
    list = list or known.list
    if list then
      call('HSET', node, 'list', list, 'listed', int(math.max(known.list == list and listed or 0, now + ttl)))
    end
    -- A voter cannot do without this right.
    local run = call('INFO', 'server'):match('run_id:(%x+)')
    if known.run ~= run then
      local state = known.run and 'restarted' or 'new'
      call('HSET', node, 'run', run, 'since', int(now), 'state', state)
      known.run, known.since, known.state = run, now, state
    end
    for name, last in pairs(known) do
      local other = tonumber(name:match('^ttl:(%d+)$'))
      if other and tonumber(last) < now then
        call('HDEL', node, name)
      elseif other then
        longest = math.max(longest, other)
      end
    end
    call('HSET', node, 'ttl:' .. int(ttl), int(math.max(now + ttl, tonumber(known['ttl:' .. int(ttl)] or 0))))
    return run, known.founder or '', known.state, int(math.max(now - tonumber(known.since), 0)),
      int(math.max(longest, ttl))
  end
end

-- Write the record ------------------------------------------------------------------------------------------

-- Whether the record may have a TTL, or nil if that is not known yet. Operations that write nothing do not need it.
local volatile

-- The channel of observers.
local changes = wake and wake:sub(1, -#'wake:' - 1) .. 'changes'

local write_changes, set_schedule
do
  -- Returns whether the server would create a missing key.
  --
  -- A cluster node refuses to create keys while their slot is moving away. A record that was deleted to be created again
  -- would be lost.
  local function may_make()
    return not redis.pcall('HMGET', record .. ':none', '').err
  end

  -- Writes the changed fields of the record. A record that `stays` has no TTL afterwards.
  --
  -- No command in dlock's ACL rule can remove a TTL. So a record that may have one is deleted and created again.
  function write_changes(stays)
    local writes = {}
    for field, value in pairs(changed) do
      if type(value) == 'table' then
        value = encode(value)
      elseif type(value) == 'number' then
        value = int(value)
      end
      writes[#writes + 1], writes[#writes + 2] = field, value
    end
    if #writes > 0 and not fields.layout then writes[#writes + 1], writes[#writes + 2] = 'layout', int(LAYOUT) end
    if #writes + #gone == 0 and volatile == nil then return end
    -- The record of a free key has a TTL.
    if stays and volatile == nil then volatile = #raw > 0 and (next(packed) == nil or may_expire(record)) end
    if stays and volatile and may_make() then
      local all = {}
      for at = 1, #raw, 2 do all[raw[at]] = raw[at + 1] end
      for _, field in ipairs(gone) do all[field] = nil end
      for at = 1, #writes, 2 do all[writes[at]] = writes[at + 1] end
      writes = {}
      for field, value in pairs(all) do writes[#writes + 1], writes[#writes + 2] = field, value end
      call('DEL', record)
    else
      in_batches('HDEL', record, gone)
    end
    in_batches('HSET', record, writes)
    if not stays then call('EXPIRE', record, op == 'unlock' and time_to_keep(fields, events) or KEPT) end
  end

  -- Stores a schedule, and removes the TTL that the key had before.
  function set_schedule(text)
    if fields.schedule ~= text then changed.schedule, changed.last_ticket = text, next_ticket() end
    call('ZADD', in_use, '+inf', key)
    local is_volatile = not redis.REDIS_VERSION_NUM or may_expire(events)
    local texts = is_volatile and may_make() and call('LRANGE', events, 0, -1) or {}
    if #texts > 0 then
      call('DEL', events)
      call('RPUSH', events, unpack(texts))
    end
    write_changes(true)
    if changed.schedule then redis.pcall('PUBLISH', changes, key) end
    return {'scheduled'}
  end
end

-- Adds the life of the server to an answer, and what the holder of the level `id` needs to reclaim it in a later life.
local function with_life(answer, id)
  if not life_id then return answer end
  local hold = (answer[1] == 'granted' or answer[1] == 'until') and find_level(id)
  return {'life', answer, life_id, hold and hold.lease or '', hold and encode(hold) or ''}
end

-- Carry out the operation -----------------------------------------------------------------------------------

-- A server that is out of memory lets a script continue if its first write needed no memory. So existing leases can
-- still be renewed and released.
if op ~= 'acquire' and #raw > 0 then volatile = may_expire(record) end

if not queue then
  local _, _, level = find_level(ARGV[4])
  if level and not is_before(level['until']) and not is_in_grace then return {'not yours'} end
  local answer = renew(ARGV[4], ARGV[5])
  write_changes(true)
  return with_life(answer, ARGV[4])
end

if op == 'schedule' then return set_schedule(ARGV[4]) end

local answer, caller, tenure
if op == 'acquire' then
  local ask = cjson.decode(ARGV[4])
  caller, ask.terms = ask.level, terms_of(ask.info)
  if ask.fence then
    tenure = {note_tenure(math.max(tonumber(ask.ttl), tonumber(ask.min_hold)), ask.list)}
    if #tenure == 0 then return {'other list'} end
  elseif node and ask.min_hold ~= '0' then
    note_tenure(tonumber(ask.min_hold))
  end
  prune(caller)
  answer = acquire(ask)
else
  if node and op == 'renew' then note_tenure(tonumber(ARGV[5])) end
  prune(nil)
  if op == 'renew' then answer = renew(ARGV[4], ARGV[5]) end
  if op == 'reclaim' then answer = reclaim(unpack(ARGV, 4)) end
  if op == 'release' and ARGV[5]:find('"has_died":true', 1, true) then
    answer = expire(ARGV[4])
  elseif op == 'release' then
    if fields.removed then note_removal(ARGV[4]) end
    if ARGV[5] == '' then take_back(ARGV[4]) end
    answer = release(ARGV[4], ARGV[5])
    local is_holder = answer[1] ~= 'unqueued' and answer[1] ~= 'not yours'
    if is_holder and ARGV[6] == '1' and not fields.pauses_seen then changed.pauses_seen = '1' end
  end
  if op == 'withdraw' then answer = withdraw(ARGV[4]) end
  if op == 'pause' then answer = pause(cjson.decode(ARGV[4])) end
  if op == 'remove' then answer = remove_waiter(ARGV[4], ARGV[5]) end
  if op == 'start' then answer = note_start(ARGV[4], ARGV[5]) end
  if op == 'set' then answer = set_fields(ARGV[4], ARGV[5], ARGV[6]) end
  if op == 'restore' then answer = restore(cjson.decode(ARGV[4])) end
  if op == 'forget' then answer = forget(ARGV[4], ARGV[5]) end
  if op == 'unlock' then answer = unlock(ARGV[4] == '1', ARGV[5], 6) end
end

-- Offer the key and wake the waiters that need to know ------------------------------------------------------

local fit, watcher = line_up(OFFERS)
local still = {}
for _, lease in ipairs(fit) do
  still[lease] = true
  -- If the clock was set back, the offer must not last longer.
  local since = is_in_grace and grace_end or math.min(offered[lease] or now, now)
  if offered[lease] ~= since then
    if not offered[lease] then tell(lease, 'turn') end
    offered[lease] = since
    changed['o:' .. lease] = since
  end
end
for lease in pairs(offered) do
  if not still[lease] then
    offered[lease] = nil
    gone[#gone + 1] = 'o:' .. lease
  end
end

-- The watcher is the first waiter without an offer. It wakes up at `next`, when a hold or an offer may end without any
-- call. It gets a message if `next` becomes earlier. If `next` becomes later, it finds out when it reads the record.
if watcher or #fit > 0 then
  local next = math.huge
  for _, hold in ipairs(holds) do next = math.min(next, ends_at(hold)) end
  for _, since in pairs(offered) do next = math.min(next, since + OFFER) end
  local was = tonumber(fields.next or math.huge)
  local named = next < math.huge and int(next) or ''
  if next == math.huge then
    if fields.next then gone[#gone + 1] = 'next' end
  elseif next ~= was then
    changed.next = named
  end
  local ticket = watcher and tonumber(call('ZSCORE', queue, watcher)) or 0
  local is_new = ticket > tonumber(fields.told or 0)
  if is_new then changed.told = int(ticket) end
  -- A waiter of a quorum may still be sleeping on this node's list while it calls.
  if watcher and (watcher ~= caller or tenure) and (is_new or next < was) then
    tell(watcher, 'watch ' .. named .. ' ' .. int(now))
  end
  if answer[1] == 'queued' then
    -- While there are offers, the waiters behind the watcher also check whether the key is taken.
    answer[3], answer[4] = int(now), (watcher == caller or #fit > 0) and named or ''
    answer[5] = watcher == caller and 1 or 0
    -- The caller may wait for the keeper of its own script.
    for _, hold in ipairs(holds) do
      if hold.info:find('"keeper":', 1, true) then answer[#answer + 1], answer[#answer + 2] = hold.lease, encode(hold) end
    end
  end
end

-- Write the changes -----------------------------------------------------------------------------------------

if fence ~= tonumber(fields.fence or 0) then changed.fence = int(fence) end
if last_ticket ~= tonumber(fields.last_ticket or 0) then changed.last_ticket = int(last_ticket) end
for what, value in pairs(counts) do changed[what] = int(value) end
-- The success of a run without --once-per counts for that option, too. So the period is kept apart.
changed.period_ms = changed.success and changed.success:match('once_per_ms\\":(%d+)') or changed.period_ms

-- A voter keeps the fence of a free key, too. Proposed fences come from the clocks of callers, which differ.
local needed = needed_until(changed.success or fields.success, changed.period_ms or fields.period_ms)
local stays = #holds > 0 or #fit > 0 or watcher ~= nil or node ~= nil or is_kept() or now < needed
local last = int(last_end())

-- Each node of a ring or a cluster has the id of the store. These copies are not listed, so a change of a ring's nodes
-- does not wait for their release.
local is_listed = key ~= 'dlock:id:ring' and not key:find('^dlock:id:%d+$')

-- Update the indexes before the record. If the server refuses one of these commands, no lease is left behind.
if is_listed and (answer[1] == 'granted' or answer[1] == 'until' or answer[1] == 'paused' or op == 'restore') then
  if call('ZADD', index, last, key) == 1 then
    call('ZREMRANGEBYSCORE', index, '-inf', int(now - KEPT * 1000000))
    -- A pause finds its keys in the index, which may have lost this one before its record.
    if fields.pauses_seen then
      fields.pauses_seen, changed.pauses_seen, gone[#gone + 1] = nil, nil, 'pauses_seen'
      if answer[1] == 'granted' then answer[5] = may_be_paused() end
    end
  end
  call('EXPIRE', index, KEPT)
end
if is_listed and (volatile or #gone > 0 or next(changed)) then
  if stays then call('ZADD', in_use, is_kept() and '+inf' or int(math.max(last, needed)), key) else call('ZREM', in_use, key) end
end
if answer[1] == 'granted' then retire() end
if #noted > 0 then
  -- A grant pushes no event out, as in src/model/history.rs.
  local limit = MAX_EVENTS + (noted[#noted]:find('"kind":"granted"', 1, true) and 1 or 0)
  call('LPUSH', events, unpack(noted, math.max(1, #noted - limit + 1)))
  call('LTRIM', events, 0, limit - 1)
  if not is_kept() then call('EXPIRE', events, KEPT) end
end
write_changes(stays)
if elsewhere and (answer[1] == 'not yours' or answer[1] == 'unlocked' and answer[2] + answer[3] == 0) then
  return elsewhere
end
-- Notifies observers. An error is ignored: a user that may not publish still holds the key.
redis.pcall('PUBLISH', changes, key)
if tenure then return {'vote', answer, unpack(tenure)} end
return with_life(answer, caller or ARGV[4])
