-- Deletes the rows that recorded the long TTLs of locks, and a function that does nothing.
--
-- Levels 3 to 5 have changed only functions, so they have no file.

DELETE FROM log WHERE revision < 0 AND key <> '';

DROP FUNCTION IF EXISTS shrink(bigint);
