--!df flags=allow-undeclared-keys
--
-- What a ring node knows about its node list, and the steps that move it to another list. The server runs each step at
-- once. reconfigure.rs describes the order of the steps and the reasons for it.
--
-- KEYS   the node's hash; for 'adopt' also the record and the events of a key, and both indexes
-- ARGV   the step, the name of the caller, and the arguments of the step
--
-- Fields of the hash:
--   'layout'        the format of the other fields
--   'list'          the names of the nodes in the node's list
--   'open'          the stamp of that list while the node grants keys
--   'for'           the stamp of that list while the node is closed and will be opened for it
--   'by', 'since'   who closed the node, and when that caller was last active
--   'was'           the state before that: the stamp of the list for which the node was open, 'left', 'closed' (by
--                   another caller) or 'blank'
--   'old:STAMP'     the names of a former list by which keys may still be granted or held
--   'left'          the names of the list for which the node was removed, if it belongs to no list

local node = KEYS[1]
local step, me = ARGV[1], ARGV[2]

local LAYOUT = 1
local KEPT = 30 * 86400     -- seconds, as in lock.lua

-- Calls a Redis command. Raises an error that names the command: server versions wrap errors in different ways, and
-- none of them names it.
local function call(command, ...)
  local reply = redis.pcall(command, ...)
  if type(reply) == 'table' and reply.err then error('[[' .. command .. ' ' .. reply.err .. ']]', 0) end
  return reply
end

local time = call('TIME')
local now = time[1] * 1000000 + time[2]

local function int(number) return string.format('%.0f', number) end

local known = {}
local raw = call('HGETALL', node)
for at = 1, #raw, 2 do known[raw[at]] = raw[at + 1] end
if tonumber(known.layout or LAYOUT) > LAYOUT then return {'newer', known.layout} end

-- Returns the reply: the outcome of the step, the clock, and the hash as it was before the step.
local function told(word) return {word, int(now), raw} end

local function keep_only(...)
  local kept = {layout = true, by = true}
  for _, field in ipairs({...}) do kept[field] = true end
  for field in pairs(known) do
    if not kept[field] then call('HDEL', node, field) end
  end
end

if step == 'look' then return told('done') end

if step == 'close' then
  local timeout, stamp, list = tonumber(ARGV[3]), ARGV[4], ARGV[5]
  if known['for'] and known.by == me then return told('done') end
  -- A caller that was not active for this long is dead or too slow to wait for. If the clock was set back, the node can
  -- be taken over at once.
  local since = tonumber(known.since or 0)
  if known['for'] and since <= now and now - since < timeout then return told('busy') end
  local last = known.open or known['for']
  if last then call('HSET', node, 'old:' .. last, known.list) end
  local was = known.open or known['for'] and 'closed' or known.left and 'left' or 'blank'
  call('HDEL', node, 'open')
  call('HSET', node, 'layout', LAYOUT, 'for', stamp, 'list', list, 'by', me, 'since', int(now), 'was', was)
  return told('done')
end

if known.by ~= me then return told('taken') end

if step == 'open' then
  if known.open then return told('done') end
  call('HSET', node, 'open', known['for'])
  keep_only('list', 'open')
  return told('done')
end

if step == 'leave' then
  if not known['for'] then return told(known.left and 'done' or 'taken') end
  call('HSET', node, 'left', known.list)
  keep_only('left')
  return told('done')
end

if not known['for'] then return told('taken') end

if step == 'adopt' then
  local record, events, index, in_use = unpack(KEYS, 2)
  local key, fence, last = ARGV[3], tonumber(ARGV[4]), 5 + tonumber(ARGV[5])
  local own, moved = {}, {}
  local found = call('HGETALL', record)
  for at = 1, #found, 2 do own[found[at]] = found[at + 1] end
  for at = 6, last, 2 do moved[ARGV[at]] = ARGV[at + 1] end
  -- The node may have an old record of the key from an earlier list, or a newer one. An equal one has got a TTL.
  local own_fence = tonumber(own.fence or 0)
  if own_fence < fence or own_fence == fence and tonumber(own.last_ticket or 0) <= tonumber(moved.last_ticket or 0) then
    call('DEL', record, events)
    call('HSET', record, unpack(ARGV, 6, last))
    for field, value in pairs(own) do
      -- The key was paused while it was on this node.
      if field:sub(1, 2) == 'h:' then call('HSET', record, field, value) end
    end
    if #ARGV > last then call('RPUSH', events, unpack(ARGV, last + 1)) end
    if moved.schedule or moved.sequence then
      call('ZADD', in_use, '+inf', key)
    else
      for _, part in ipairs({record, events}) do call('EXPIRE', part, KEPT) end
    end
    call('ZADD', index, int(now), key)
    call('EXPIRE', index, KEPT)
  end
elseif step == 'keep' then
  call('HSET', node, 'since', int(now))
elseif step == 'undo' then
  if known.was == 'closed' then
    -- The caller that closed the node before may be dead, so let the next caller take over at once.
    call('HSET', node, 'since', 0)
  elseif known.was == 'left' then
    keep_only('left')
  elseif known.was == 'blank' then
    call('DEL', node)
  else
    call('HSET', node, 'open', known.was, 'list', known['old:' .. known.was])
    keep_only('list', 'open')
  end
end
return told('done')
