-- Renames the keys of a damaged store. KEYS has the store's keys, and then their new names. Returns the new names in use.

local count = #KEYS / 2
local present = redis.call('EXISTS', unpack(KEYS, 1, count))
local is_whole = present == count and redis.call('HEXISTS', KEYS[1], 'epoch') == 1
if is_whole or redis.call('EXISTS', unpack(KEYS, count + 1)) > 0 then
    return {}
end

local moved = {}
for index = 1, count do
    if redis.call('EXISTS', KEYS[index]) == 1 then
        redis.call('RENAME', KEYS[index], KEYS[count + index])
        moved[#moved + 1] = KEYS[count + index]
    end
end
return moved
