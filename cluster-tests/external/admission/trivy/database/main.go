// Writes a database for Trivy (schema 2) into a directory, with one weakness that is made up.
package main

import (
	"errors"
	"os"

	"go.etcd.io/bbolt"
)

func must[T any](value T, err error) T {
	if err != nil {
		panic(err)
	}
	return value
}

func main() {
	dir, id := os.Args[1], []byte("TEST-0001")
	must(0, os.MkdirAll(dir, 0o755))
	must(0, os.WriteFile(dir+"/metadata.json", []byte(`{"Version": 2}`), 0o644))
	db := must(bbolt.Open(dir+"/trivy.db", 0o644, nil))
	defer db.Close()
	must(0, db.Update(func(tx *bbolt.Tx) error {
		musl := must(must(tx.CreateBucket([]byte("alpine 3.20"))).CreateBucket([]byte("musl")))
		about := must(tx.CreateBucket([]byte("vulnerability")))
		return errors.Join(
			musl.Put(id, []byte(`{"FixedVersion": "1.2.5-r1"}`)),
			about.Put(id, []byte(`{"Severity": "CRITICAL"}`)),
		)
	}))
}
