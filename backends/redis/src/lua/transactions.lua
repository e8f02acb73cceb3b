-- Transactions: their conditions, their operations and their commit.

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
    if not old and lease ~= NO_LEASE and has(flags, 'a') and own_delay > 0 and recovery_left > 0 then
        fail(find_lease(lease) and 'recovering' or 'no lease', recovery_left)
    end
    local head = next_head(old, has(flags, 'l') and lease_of(old) or lease)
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

return reply(function()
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
end)
