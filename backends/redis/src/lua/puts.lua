-- Puts without a lease. If their keys have no lease either, no expiry can change their results, so they return before the script looks at
-- any lease.

-- `put` takes a key, a value, and 'previous' if it must return the old record. It replies like a transaction of that one operation.
if command == 'put' then
    local old = call('HGET', ENTRIES, ARGV[5])
    if lease_of(old) == NO_LEASE then
        return reply(function()
            local head = next_head(old, NO_LEASE)
            local new = head .. ARGV[6]
            changes = { ARGV[5], old, new }
            if call('HSET', ENTRIES, ARGV[5], new) == 1 then
                call('ZADD', NAMES, '0', ARGV[5])
            end
            commit(WRITTEN, next_revision())
            return { 1, head, ARGV[7] and (old or '') }
        end)
    end
end

-- `puts` writes distinct keys, each with its own condition and revision. It takes a MessagePack array of the conditions, then the values,
-- the keys, and any further keys that must be absent. A condition is 0 for none, whether the key must exist, or the record's `modified`.
--
-- The result of a put is its head, 0 if its condition has failed, and false or missing if the client must send it alone.
if command == 'puts' then
    return reply(function()
        local pack = struct.pack
        local conditions = cmsgpack.unpack(ARGV[5])
        local count = #conditions
        local olds = stored_records(6 + count, 5 + 2 * count)
        for place = 6 + 2 * count, #ARGV do
            if call('HGET', ENTRIES, ARGV[place]) then
                return {}
            end
        end

        local results = {}
        local stored = {}
        local named = {}
        local first = next_revision()
        local written = 0
        local bytes = 0
        for place = 1, #olds do
            local old = olds[place]
            local condition = conditions[place]
            local created = first + written
            local version = 0
            local lease = 0
            if old then
                created, version, lease = struct.unpack('>I8xxxxxxxxI8I8', old)
            end
            if lease ~= 0 or bytes > MOST_BYTES then
                results[place] = false
            elseif condition == 0 or condition == (old ~= false) or (old and condition == sub(old, 9, 16)) then
                local key = ARGV[5 + count + place]
                local head = pack('>I8I8I8I8', created, first + written, version + 1, 0)
                local new = head .. ARGV[5 + place]
                results[place] = head
                stored[2 * written + 1] = key
                stored[2 * written + 2] = new
                changes[3 * written + 1] = key
                changes[3 * written + 2] = old
                changes[3 * written + 3] = new
                if not old then
                    named[#named + 1] = '0'
                    named[#named + 1] = key
                end
                written = written + 1
                bytes = bytes + 2 * HEAD_BYTES + #key + (old and #old or 0) + #new
            else
                results[place] = 0
            end
        end
        if written == 0 then
            return results
        end

        call('HSET', ENTRIES, unpack(stored))
        if #named > 0 then
            call('ZADD', NAMES, unpack(named))
        end
        -- These entries have the form that `commit` describes. A put takes over a microsecond, so revisions don't outrun the clock.
        for place = 0, written - 1 do
            local key = changes[3 * place + 1]
            local old = changes[3 * place + 2] or ''
            local new = changes[3 * place + 3]
            local lengths = pack('>I8BI4I4I4', store_revision, WRITTEN, #key, #old, #new)
            call('XADD', LOG, string.format('%d-0', first + place), lengths, key, old, new)
            store_revision = first + place
        end
        advance(digits(store_revision), bytes)
        return results
    end)
end
