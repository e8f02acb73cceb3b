// The other side of the row file-bolt: durable puts to bbolt with its default settings.
//
// Each line of the input is a time in nanoseconds. The program writes for that long. It replies with the number of puts and the
// CPU time that it has used since its start, in nanoseconds.
package main

import (
	"bytes"
	"fmt"
	"log"
	"os"
	"syscall"
	"time"

	bolt "go.etcd.io/bbolt"
)

func check(err error) {
	if err != nil {
		log.Fatal(err)
	}
}

func main() {
	db, err := bolt.Open(os.Args[1], 0o600, nil)
	check(err)
	bucket, value := []byte("bench"), bytes.Repeat([]byte("v"), 100)
	check(db.Update(func(tx *bolt.Tx) error {
		_, err := tx.CreateBucketIfNotExists(bucket)
		return err
	}))
	for {
		var window int64
		if _, err := fmt.Scanln(&window); err != nil {
			return
		}
		puts := 0
		for end := time.Now().Add(time.Duration(window)); time.Now().Before(end); puts++ {
			key := fmt.Appendf(nil, "config/service-%06d/replicas", puts%1000)
			check(db.Update(func(tx *bolt.Tx) error { return tx.Bucket(bucket).Put(key, value) }))
		}
		var usage syscall.Rusage
		check(syscall.Getrusage(syscall.RUSAGE_SELF, &usage))
		fmt.Println(puts, usage.Utime.Nano()+usage.Stime.Nano())
	}
}
