-- Writes of records, and how a failed call takes them back.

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

-- Returns the fields of the record that replaces `old`.
local function next_head(old, lease)
    local revision = next_revision()
    local created = old and struct.unpack('>I8', old) or revision
    local version = old and struct.unpack('>I8', old, 17) or 0
    return struct.pack('>I8I8I8c8', created, revision, version + 1, lease)
end

-- Runs a command, and returns the reply of the script.
local function reply(run)
    local is_done, result = pcall(run)
    if is_done then
        return { 'ok', store_revision, result }
    end
    -- Redis has no rollback.
    for index = #changes, 1, -1 do
        replace(changes[index].key, changes[index].new, changes[index].old)
    end
    if type(result) == 'table' and result.status then
        return { result.status, store_revision, { result.detail } }
    end
    return redis.error_reply(type(result) == 'table' and result.err or result)
end

if is_plain then
    return reply(function()
        local head = next_head(plain_record, NO_LEASE)
        local new = head .. ARGV[10]
        changes[1] = { key = ARGV[9], old = plain_record, new = new }
        replace(ARGV[9], plain_record, new)
        commit(WRITTEN, next_revision())
        return { { 1 }, { head, ARGV[12] == 'p' and plain_record or '' } }
    end)
end

local function fail(status, detail)
    error({ status = status, detail = detail })
end
