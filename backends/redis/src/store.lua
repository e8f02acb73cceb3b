-- The store. Each call of a client is one run of this script, so it is atomic.
--
-- ARGV has the command, the epoch of the caller's connection, the highest revision that the caller has seen, its recovery delay in
-- milliseconds, and then the arguments of the command. The reply has a status, the store's revision, and then the results.
--
-- Layout 1. Numbers in binary records are big-endian.
--   header     hash: the fields of `read_header`, and `marks` (see `trim`)
--   entries    hash: key -> created, modified, version, lease (8 bytes each), value
--   names      sorted set of the keys, all with the score 0, so that they are in the order of their bytes
--   log        stream: an entry for each revision, with the id `REVISION-0` (see `commit`)
--   leases     hash: lease id -> TTL, the first revision of the epoch of its last renewal (8 bytes each), keys, bytes (4 each)
--   deadlines  sorted set of the lease ids, by their ends in milliseconds
--   attached   sorted set of lease id and key, joined
-- Redis deletes an empty collection, so each has the empty text as a permanent member. A missing key therefore means damage.

local HEADER = KEYS[1]
local ENTRIES = KEYS[2]
local NAMES = KEYS[3]
local LOG = KEYS[4]
local LEASES = KEYS[5]
local DEADLINES = KEYS[6]
local ATTACHED = KEYS[7]

local LAYOUT = 1
-- The most keys and bytes of a lease, and of the entries that one call reads. They keep a script below 20 ms.
local MOST_KEYS = 2000
local MOST_BYTES = 2 * 1024 * 1024
local HISTORY_BYTES = 16 * 1024 * 1024
local TRIM_STEP = 256 * 1024
local EXPIRY_STEP = 100
local HEAD_BYTES = 32
local NO_LEASE = '\0\0\0\0\0\0\0\0'
local WRITTEN = 0
local EXPIRED = 1
local NEW_EPOCH = 2

local call = redis.call
local own_epoch = ARGV[2]
local seen = tonumber(ARGV[3])
local own_delay = tonumber(ARGV[4])
local time = call('TIME')
local microseconds = time[1] * 1000000 + time[2]
local now = math.floor(microseconds / 1000)

local header
-- The records and leases that this call has read, in their present state. `false` is an absent one.
local records = {}
local leases = {}
local bytes_read = 0
local names_read = 0
-- The writes that are not in the log yet.
local changes = {}

-- `tostring` and `..` keep only 14 digits.
local function digits(number)
    return string.format('%d', number)
end

local function fail(status, detail)
    error({ status = status, detail = detail })
end

local function read_header()
    local fields = call('HMGET', HEADER, 'layout', 'epoch', 'revision', 'oldest', 'first', 'began', 'wait', 'logged')
    return {
        layout = tonumber(fields[1]) or LAYOUT,
        -- A random name. It changes after each possible loss of writes.
        epoch = fields[2] or '',
        revision = tonumber(fields[3]) or 1,
        -- The log has all revisions above this one.
        oldest = tonumber(fields[4]) or 0,
        -- The first revision of the epoch, its time, and its recovery delay.
        first = tonumber(fields[5]) or 0,
        began = tonumber(fields[6]) or 0,
        wait = tonumber(fields[7]) or 0,
        -- The bytes that the log got since the last mark.
        logged = tonumber(fields[8]) or 0,
    }
end

-- Revisions follow the clock, so they also rise above revisions that the store has lost.
local function next_revision()
    return math.max(header.revision + 1, microseconds)
end

-- The margin covers clocks that run at different rates, and an old primary that replies for a moment longer.
local function recovery_left()
    return header.began + math.ceil(math.max(header.wait, own_delay) * 17 / 16) - now
end

-- The log

-- Drops the oldest history. A mark has a revision, and the bytes of the log between the previous mark and that revision.
local function trim()
    local marks = (call('HGET', HEADER, 'marks') or '') .. struct.pack('>I8I8', header.revision, header.logged)
    local total = 0
    for at = #marks - 15, 1, -16 do
        local revision, bytes = struct.unpack('>I8I8', marks, at)
        total = total + bytes
        if total > HISTORY_BYTES - TRIM_STEP then
            call('XTRIM', LOG, 'MINID', digits(revision + 1))
            header.oldest = revision
            marks = string.sub(marks, at + 16)
            break
        end
    end
    header.logged = 0
    call('HSET', HEADER, 'marks', marks, 'oldest', digits(header.oldest))
end

-- Appends the changes as the next revision. An entry has the previous revision (8 bytes) and its kind (1). Each change follows with
-- three lengths (4 each), the key, the old record and the new record. These bytes are spread over the entry's fields and values, since
-- joining long texts is slow in Lua. `unpack` takes the 3 parts of 2,512 changes, and no call has more.
local function commit(kind, revision)
    local parts = { struct.pack('>I8B', header.revision, kind) }
    local bytes = 0
    for index, change in ipairs(changes) do
        local old = change.old or ''
        local new = change.new or ''
        parts[3 * index - 1] = struct.pack('>I4I4I4', #change.key, #old, #new) .. change.key
        parts[3 * index] = old
        parts[3 * index + 1] = new
        bytes = bytes + HEAD_BYTES + #change.key + #old + #new
    end
    if #parts % 2 == 1 then
        parts[#parts + 1] = ''
    end
    call('XADD', LOG, digits(revision) .. '-0', unpack(parts))
    changes = {}
    header.revision = revision
    header.logged = header.logged + bytes + HEAD_BYTES
    if header.logged >= TRIM_STEP then
        trim()
    end
    call('HSET', HEADER, 'revision', digits(revision), 'logged', digits(header.logged))
end

-- Leases

local function find_lease(id)
    if leases[id] == nil then
        local stored = call('HGET', LEASES, id)
        leases[id] = false
        if stored and stored ~= '' then
            local ttl, renewed, keys, bytes = struct.unpack('>I8I8I4I4', stored)
            leases[id] = { ttl = ttl, renewed = renewed, keys = keys, bytes = bytes }
        end
    end
    return leases[id]
end

local function save_lease(id, lease)
    call('HSET', LEASES, id, struct.pack('>I8I8I4I4', lease.ttl, lease.renewed, lease.keys, lease.bytes))
end

local function renew(id, lease)
    if lease.renewed ~= header.first then
        lease.renewed = header.first
        save_lease(id, lease)
    end
    -- `now` is rounded down, and a lease must not end early.
    call('ZADD', DEADLINES, digits(now + lease.ttl + 1), id)
end

-- The store may have lost keep-alives of an older lease, so that lease lives at least until the recovery delay ends.
local function is_spared(lease)
    return lease.renewed < header.first and recovery_left() > 0
end

-- Returns a lease that has not expired, and its remaining time.
local function living_lease(id)
    local lease = find_lease(id) or fail('no lease')
    local left = (call('ZSCORE', DEADLINES, id) or fail('no lease')) - now
    if is_spared(lease) then
        left = math.max(left, recovery_left())
    end
    if left <= 0 then
        fail('no lease')
    end
    return lease, left
end

-- Ids are positive numbers that never end with the byte 255, so the next id is the end of the range.
local function attached_range(id)
    return '[' .. id, '(' .. string.sub(id, 1, 7) .. string.char(string.byte(id, 8) + 1)
end

local function keys_of_lease(id)
    local first, last = attached_range(id)
    local keys = call('ZRANGE', ATTACHED, first, last, 'BYLEX')
    for index, member in ipairs(keys) do
        keys[index] = string.sub(member, 9)
    end
    return keys
end

local function end_lease(id, kind)
    local keys = keys_of_lease(id)
    if #keys > 0 then
        for index, old in ipairs(call('HMGET', ENTRIES, unpack(keys))) do
            changes[index] = { key = keys[index], old = old }
        end
        call('HDEL', ENTRIES, unpack(keys))
        call('ZREM', NAMES, unpack(keys))
        call('ZREMRANGEBYLEX', ATTACHED, attached_range(id))
        commit(kind, next_revision())
    end
    -- Last, because a failed call puts back only the keys.
    call('ZREM', DEADLINES, id)
    call('HDEL', LEASES, id)
    leases[id] = false
end

-- Ends some of the leases that are due. Returns whether the call has time left, and no lease is due any more.
local function expire()
    local work = 0
    for _, id in ipairs(call('ZRANGE', DEADLINES, '(0', digits(now), 'BYSCORE', 'LIMIT', '0', digits(EXPIRY_STEP))) do
        local lease = find_lease(id)
        work = work + 1
        if is_spared(lease) then
            call('ZADD', DEADLINES, digits(now + recovery_left()), id)
        else
            work = work + lease.keys + lease.bytes / 2048
            end_lease(id, EXPIRED)
        end
        if work >= EXPIRY_STEP then
            return false
        end
    end
    return true
end

-- Entries

local function read(key)
    if records[key] == nil then
        local record = key ~= '' and call('HGET', ENTRIES, key)
        records[key] = record
        bytes_read = bytes_read + (record and #key + #record - HEAD_BYTES or 0)
        if bytes_read > MOST_BYTES then
            fail('call bytes', MOST_BYTES)
        end
    end
    return records[key]
end

local function lease_of(record)
    return record and string.sub(record, 25, HEAD_BYTES) or NO_LEASE
end

local function replace(key, old, new)
    if not new then
        call('HDEL', ENTRIES, key)
        call('ZREM', NAMES, key)
    elseif call('HSET', ENTRIES, key, new) == 1 then
        call('ZADD', NAMES, '0', key)
    end
    local from = lease_of(old)
    local to = lease_of(new)
    if from ~= to and from ~= NO_LEASE then
        call('ZREM', ATTACHED, from .. key)
    end
    if from ~= to and to ~= NO_LEASE then
        call('ZADD', ATTACHED, '0', to .. key)
    end
end

local function count_on_lease(key, record, sign)
    local id = lease_of(record)
    if id ~= NO_LEASE then
        local lease = find_lease(id) or fail('no lease')
        lease.keys = lease.keys + sign
        lease.bytes = lease.bytes + sign * (#key + #record - HEAD_BYTES)
        lease.is_changed = true
    end
end

local written = {}

local function write(key, old, new)
    if written[key] then
        fail('twice', key)
    end
    written[key] = true
    if old or new then
        count_on_lease(key, old, -1)
        count_on_lease(key, new, 1)
        changes[#changes + 1] = { key = key, old = old, new = new }
        records[key] = new
        replace(key, old, new)
    end
end

local function count_names(found)
    names_read = names_read + #found
    if names_read > MOST_KEYS then
        fail('range keys', MOST_KEYS)
    end
end

-- `first` and `last` are bounds as ZRANGE takes them.
local function names(first, last, limit, is_reversed)
    local most = digits(math.min(limit, MOST_KEYS + 1 - names_read))
    local found
    if is_reversed then
        found = call('ZRANGE', NAMES, last, first, 'BYLEX', 'REV', 'LIMIT', '0', most)
    else
        found = call('ZRANGE', NAMES, first, last, 'BYLEX', 'LIMIT', '0', most)
    end
    count_names(found)
    return found
end

-- Transactions

local function has(flags, flag)
    return string.find(flags, flag, 1, true) ~= nil
end

-- Returns '<', '=' or '>'. Lua's `<` on texts follows the server's locale.
local function order(found, wanted)
    if found == wanted then
        return '='
    end
    local at = 1
    for _, step in ipairs({ 4096, 64, 1 }) do
        while string.sub(found, at, at + step - 1) == string.sub(wanted, at, at + step - 1) do
            at = at + step
        end
    end
    return (string.byte(found, at) or -1) < (string.byte(wanted, at) or -1) and '<' or '>'
end

-- Arguments: a key and '', or two bounds; the offset of the field in a record; the orders that hold; the operand.
local function holds(at)
    local offset = tonumber(ARGV[at + 2])
    local function holds_for(record)
        if offset == HEAD_BYTES then
            return record and has(ARGV[at + 3], order(string.sub(record, offset + 1), ARGV[at + 4]))
        end
        return has(ARGV[at + 3], order(record and string.sub(record, offset + 1, offset + 8) or NO_LEASE, ARGV[at + 4]))
    end
    local keys = ARGV[at + 1] == '' and { ARGV[at] } or names(ARGV[at], ARGV[at + 1], math.huge)
    for _, key in ipairs(keys) do
        if not holds_for(read(key)) then
            return false
        end
    end
    return #keys > 0 or holds_for(false)
end

-- Flags: `p` returns the old record, `v` keeps the value, `l` keeps the lease, `a` means that a condition asks for an absent key.
local function put(key, value, lease, flags)
    local old = read(key)
    local keeps_value = has(flags, 'v')
    if not old and (keeps_value or has(flags, 'l')) then
        fail('not found', key)
    end
    if not old and lease ~= NO_LEASE and has(flags, 'a') and own_delay > 0 and recovery_left() > 0 then
        fail(find_lease(lease) and 'recovering' or 'no lease', recovery_left())
    end
    local revision = next_revision()
    local created = old and struct.unpack('>I8', old) or revision
    local version = old and struct.unpack('>I8', old, 17) or 0
    local head = struct.pack('>I8I8I8', created, revision, version + 1) .. (has(flags, 'l') and lease_of(old) or lease)
    local new = head .. (keeps_value and string.sub(old, HEAD_BYTES + 1) or value)
    write(key, old, new)
    return { keeps_value and new or head, has(flags, 'p') and old or '' }
end

local function delete(key, flags)
    local old = read(key)
    write(key, old, false)
    return { old and 1 or 0, has(flags, 'p') and old or '' }
end

local function clear(first, last)
    local keys = names(first, last, math.huge)
    -- A deletion takes twice as long as a read.
    count_names(keys)
    for _, key in ipairs(keys) do
        write(key, read(key), false)
    end
    return { #keys, '' }
end

local function get(key)
    return { read(key) or '' }
end

-- Returns the count, whether the page was cut at `page_bytes`, and each key with its record. Flags: `c` counts the whole range, `k`
-- leaves out the records, `r` reverses the order.
local function list(first, last, limit, page_bytes, flags)
    local page = { has(flags, 'c') and call('ZLEXCOUNT', NAMES, first, last) or 0, 0 }
    local is_keys_only = has(flags, 'k')
    local room = tonumber(page_bytes)
    for _, key in ipairs(names(first, last, tonumber(limit), has(flags, 'r'))) do
        if room <= 0 then
            page[2] = 1
            break
        end
        local record = not is_keys_only and read(key) or ''
        page[#page + 1] = key
        page[#page + 1] = record
        room = room - #key - math.max(#record - HEAD_BYTES, 0)
    end
    return page
end

local OPERATIONS = {
    put = { run = put, arguments = 4 },
    delete = { run = delete, arguments = 2 },
    clear = { run = clear, arguments = 2 },
    get = { run = get, arguments = 1 },
    list = { run = list, arguments = 5 },
}

-- Chooses the branches of a transaction and of those inside it, before anything is written. It begins with the number of its
-- conditions, and the numbers of the arguments of its two branches. Returns the place of the next operation.
local function choose(start, steps)
    local branches = start + 3 + 5 * tonumber(ARGV[start])
    local succeeded = true
    for at = start + 3, branches - 1, 5 do
        succeeded = succeeded and holds(at)
    end
    steps[#steps + 1] = { result = { succeeded and 1 or 0 } }
    local otherwise = branches + tonumber(ARGV[start + 1])
    local after = otherwise + tonumber(ARGV[start + 2])
    local at = succeeded and branches or otherwise
    while at < (succeeded and otherwise or after) do
        local operation = OPERATIONS[ARGV[at]]
        if operation then
            steps[#steps + 1] = { operation = operation, at = at }
            at = at + 1 + operation.arguments
        else
            at = choose(at + 1, steps)
        end
    end
    return after
end

-- Commands

local commands = {}

function commands.txn()
    local results = {}
    choose(5, results)
    for index, step in ipairs(results) do
        local operation = step.operation
        results[index] = step.result or operation.run(unpack(ARGV, step.at + 1, step.at + operation.arguments))
    end
    if #changes > 0 then
        for _, lease in pairs(leases) do
            if lease and lease.keys > MOST_KEYS then
                fail('lease keys', MOST_KEYS)
            elseif lease and lease.bytes > MOST_BYTES then
                fail('lease bytes', MOST_BYTES)
            end
        end
        commit(WRITTEN, next_revision())
        for id, lease in pairs(leases) do
            if lease and lease.is_changed then
                save_lease(id, lease)
            end
        end
    end
    return results
end

function commands.page()
    return list(unpack(ARGV, 5, 9))
end

-- Returns the start of the history, and the milliseconds until the next tick: when a lease is due, or after a second.
function commands.tick()
    local soonest = call('ZRANGE', DEADLINES, '1', '1', 'WITHSCORES')
    return { header.oldest, math.min(soonest[2] and soonest[2] - now or 1000, 1000) }
end

-- The client chooses the id, so that a repeated grant finds its lease.
function commands.grant()
    renew(ARGV[5], find_lease(ARGV[5]) or { ttl = tonumber(ARGV[6]), keys = 0, bytes = 0 })
    return {}
end

function commands.keep_alive()
    local lease = living_lease(ARGV[5])
    renew(ARGV[5], lease)
    return { lease.ttl }
end

function commands.revoke()
    living_lease(ARGV[5])
    end_lease(ARGV[5], WRITTEN)
    return {}
end

function commands.lease_info()
    local lease, left = living_lease(ARGV[5])
    return { lease.ttl, math.min(left, lease.ttl), keys_of_lease(ARGV[5]) }
end

-- A command that is refused half way would leave a damaged store.
local function check_rights()
    local needed = {
        'EXISTS', 'HGET f', 'HMGET f', 'HSET f v', 'HDEL f', 'ZADD 0 m', 'ZREM m', 'ZSCORE m', 'ZRANGE 0 0',
        'ZLEXCOUNT - +', 'ZREMRANGEBYLEX - +', 'XADD * f v', 'XTRIM MINID 0', 'XRANGE - +',
    }
    for _, line in ipairs(needed) do
        local words = {}
        for word in string.gmatch(line, '%S+') do
            words[#words + 1] = word
        end
        if not redis.acl_check_cmd(words[1], HEADER, unpack(words, 2)) then
            fail('no right', words[1])
        end
    end
end

local function begin_epoch(server, epoch, marker)
    if header.epoch == '' then
        for _, hash in ipairs({ ENTRIES, LEASES }) do
            call('HSET', hash, '', '')
        end
        for _, set in ipairs({ NAMES, DEADLINES, ATTACHED }) do
            call('ZADD', set, '0', '')
        end
    end
    -- Holders may still rely on the delay that was recorded before.
    local wait = math.max(tonumber(call('HGET', HEADER, 'delay')) or 0, own_delay)
    local first = math.max(next_revision(), seen + 1)
    commit(NEW_EPOCH, first)
    call('HSET', HEADER, 'layout', digits(LAYOUT), 'epoch', epoch, 'server', server, 'marker', marker,
        'first', digits(first), 'began', digits(now), 'wait', digits(wait), 'delay', digits(own_delay))
    header.epoch = epoch
end

-- Returns the epoch; the server's process, the marker script and the recovery delay that it was begun with. With three arguments
-- it first begins a new epoch, unless another client has replaced the caller's epoch meanwhile.
local function open()
    check_rights()
    if ARGV[5] and header.epoch == own_epoch then
        begin_epoch(ARGV[5], ARGV[6], ARGV[7])
    end
    local fields = call('HMGET', HEADER, 'server', 'marker', 'delay')
    return { header.epoch, fields[1] or '', fields[2] or '', tonumber(fields[3]) or own_delay }
end

local function run(command)
    if header.layout > LAYOUT then
        fail('layout', header.layout)
    end
    if call('EXISTS', unpack(KEYS)) ~= (header.epoch == '' and 0 or #KEYS) then
        fail('damaged')
    end
    if command == 'open' then
        return open()
    end
    if header.epoch ~= own_epoch or header.revision < seen then
        fail('stale')
    end
    -- Holders must not wait for the end of many other leases.
    if not expire() and command ~= 'keep_alive' and command ~= 'grant' then
        fail('again')
    end
    return commands[command]()
end

header = read_header()
local is_done, result = pcall(run, ARGV[1])
if is_done then
    return { 'ok', header.revision, result }
end
-- Redis has no rollback.
for index = #changes, 1, -1 do
    replace(changes[index].key, changes[index].new, changes[index].old)
end
if type(result) == 'table' and result.status then
    return { result.status, header.revision, { result.detail } }
end
return redis.error_reply(type(result) == 'table' and result.err or result)
