package cfstest_test

import (
	"fmt"
	"os"
	"testing"
	"time"

	. "ssi/cfs/cfstest"
)

// A program whose lock keeps a damaged file from others cannot go on locking the mapped files beside it. SQLite in
// WAL mode would otherwise never notice the damage, and never close the file.
func TestWithheldFileStopsLocks(t *testing.T) {
	const mapAndLock = `os.ftruncate(%[1]s, 8); import mmap; m%[1]s = mmap.mmap(%[1]s, 8); m%[1]s[0] = 1; lock(%[1]s, F_RDLCK)`
	var holder *actor
	c := startDamagedWith(t, func(dir string) {
		holder = newActor(t, dir)
		holder.do(`data = rw("data"); lock(data, F_RDLCK)`, "ok")
	})
	holder.do(`os.mkdir("other"); far = rw("other/f"); plain = rw("plain"); None`, "ok")
	holder.do(fmt.Sprintf(mapAndLock, "f"), "ok")
	holder.do(fmt.Sprintf(mapAndLock, "far"), "ok")

	opener := newActor(t, c.Dir(1))
	opener.do(`rw("data")`, "EIO")
	holder.do("lock(f, F_WRLCK)", "EIO")
	holder.do("lock(f, F_RDLCK, how=F_SETLKW)", "EIO")
	holder.do("lock(f, F_UNLCK); lock(far, F_WRLCK); lock(plain, F_WRLCK)", "ok")
	holder.neighbour().do("lock(f, F_WRLCK); lock(f, F_UNLCK)", "ok")

	holder.do("os.close(data); lock(f, F_WRLCK)", "ok")
	opener.soon(`lock(rw("data"), F_WRLCK)`, "ok")
}

// A SQLite connection gets an error once it keeps its damaged database from another node, and can then reopen it.
func TestSQLiteReleasesDamagedFile(t *testing.T) {
	const connect = `import sqlite3; db = sqlite3.connect("db", isolation_level=None); `
	c := Start(t, Options{Nodes: 3, FS: "ext4", Checkpoints: time.Hour})
	survivor := newActor(t, c.Dir(2))
	survivor.do(connect+`db.executescript("PRAGMA journal_mode=WAL;CREATE TABLE t(x)"); None`, "ok")
	mapFile(t, openFile(t, c.Dir(3)+"/db", os.O_RDWR), page, readWrite)[0] = 'S' // as it was
	c.Do(Sync(2), PowerCut(3), Kill(Server), Run(Server), Evict(3))
	survivor.do(`db.execute("INSERT INTO t VALUES(1)"); None`, "ok")

	newcomer := newActor(t, c.Dir(1))
	newcomer.do(`rw("db")`, "EIO")
	survivor.do(`import unittest; unittest.TestCase().assertRaisesRegex(sqlite3.OperationalError, "locking protocol", `+
		`db.execute, "INSERT INTO t VALUES(2)"); db.close()`, "ok")
	newcomer.soon(`os.close(rw("db"))`, "ok")
	for _, a := range []*actor{newcomer, survivor} {
		a.do(connect+`db.execute("SELECT x FROM t").fetchall()`, "[(1,)]")
	}
}
