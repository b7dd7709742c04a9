package cfstest_test

import (
	"archive/tar"
	"bytes"
	"fmt"
	"math"
	"math/rand/v2"
	"os"
	"os/exec"
	"testing"
	"time"

	"ssi/internal/testkit"
)

// workload is everyday work, as a script for sh(1). $N is the number of files, $TAR an archive of as many.
type workload struct {
	name      string
	before    string // runs first, and is not measured
	elsewhere bool   // another node runs before
	script    string
	// maxWaits is how many requests may wait with N = waitFiles. Without caching, each file, line or lock would.
	// It leaves room for a slow machine, where prefetching falls behind and attributes expire.
	maxWaits uint64
}

const waitFiles = 400

// temporaryFiles uses N/2 files as mkstemp(3) and tmpfile(3) do. The reads include an fstat(2).
const temporaryFiles = `python3 -ISc '
import os
for i in range(int(os.environ["N"]) // 2):
	name, text = "tmp" + os.urandom(6).hex(), os.urandom(100 + i % 50 * 200)
	fd = os.open(name, os.O_RDWR | os.O_CREAT | os.O_EXCL, 0o600)
	if i % 2:
		os.unlink(name)
		os.write(fd, text)
		os.lseek(fd, 0, 0)
		with open(fd, "rb") as f: assert f.read() == text
	else:
		os.write(fd, text)
		os.close(fd)
		with open(name, "r+b" if i % 4 else "rb") as f: assert f.read() == text
		os.unlink(name)'`

// workloads returns the steps of a session, in their order.
func workloads() []workload {
	const (
		untar  = `tar xf "$TAR"`
		grep   = `grep -r xyzzy t; [ $? = 1 ]`
		python = `for i in 1 2 3; do PYTHONPATH=lib python3 -Sc 'import m1, m2, m3, m4, m5, m6, m7, m8'; done`
	)
	return []workload{
		{name: "untar", script: untar, maxWaits: 30},
		{name: "grep, just written", script: grep, maxWaits: 60},
		{name: "grep again", script: grep, maxWaits: 5},
		{name: "git add and commit", maxWaits: 150,
			script: "git init -q . && git add t && git -c user.name=a -c user.email=a@b -c gc.auto=0 commit -qm x"},
		{name: "sqlite commits", maxWaits: 4*waitFiles/4 + 100, // four fsyncs each
			script: `(echo 'create table t(a);'; seq -f 'insert into t values(%g);' $((N/4))) | sqlite3 -bail d.db`},
		{name: "sqlite commits, WAL", maxWaits: 50,
			script: `(echo 'pragma journal_mode=wal; pragma synchronous=normal; create table t(a);';
seq -f 'insert into t values(%g);' $((N/2))) | sqlite3 -bail w.db >/dev/null`},
		{name: "sqlite selects", maxWaits: 20,
			before: `sqlite3 s.db 'create table t(a); create table u(a); insert into u values(zeroblob(500000))'`,
			script: `seq -f 'select %g from t;' $((N/2)) | sqlite3 -bail s.db`},
		{name: "flock", before: ">lock", maxWaits: 5,
			script: `python3 -ISc 'import fcntl, sys
f = open("lock")
for i in range(int(sys.argv[1])): fcntl.flock(f, fcntl.LOCK_EX); fcntl.flock(f, fcntl.LOCK_UN)' $N`},
		{name: "append", script: `for i in $(seq $((N*5/2))); do echo $i >>log; done`, maxWaits: 50},
		{name: "append, after a read", maxWaits: 50,
			script: `echo >log2; exec 3<log2; cat log2 >/dev/null; for i in $(seq $N); do echo $i >>log2; done`},
		{name: "write 4K, fsync", script: `dd if=/dev/zero of=big bs=4k count=$((N*5)) conv=fsync status=none`,
			maxWaits: 10},
		{name: "python imports", script: python, maxWaits: 10,
			before: `mkdir lib; for i in 1 2 3 4 5 6 7 8; do echo x = $i >lib/m$i.py; done; ` + python},
		{name: "temporary files", before: temporaryFiles, script: temporaryFiles, maxWaits: 5},
		{name: "rm", script: "rm -r t", maxWaits: 10},
		{name: "grep, written elsewhere", before: untar, elsewhere: true, script: grep, maxWaits: 300},
		{name: "ls -lR, written elsewhere", before: "rm -r t; " + untar, elsewhere: true, script: "ls -lR t >/dev/null",
			maxWaits: 300},
		{name: "rm, written elsewhere", before: "rm -r t; " + untar, elsewhere: true, script: "rm -r t", maxWaits: 250},
	}
}

// workplace runs workloads.
type workplace struct{ env []string }

// newWorkplace makes the archive: files of a few KiB, twenty in each directory.
func newWorkplace(t *testing.T, files int) workplace {
	for _, name := range []string{"tar", "git", "sqlite3", "/usr/bin/python3"} {
		testkit.Program(t, name)
	}
	var archive bytes.Buffer
	w, r := tar.NewWriter(&archive), rand.New(rand.NewPCG(1, 1))
	for i := range files {
		var text []byte
		for size := min(60000, int(math.Exp(8+r.NormFloat64()))); len(text) < size; {
			text = fmt.Appendf(text, "int a%d = %d;\n", r.IntN(1000), r.IntN(1000))
		}
		testkit.Must(t, w.WriteHeader(&tar.Header{Name: fmt.Sprintf("t/a%d/b%d/f%d.c", i/200, i/20, i), Mode: 0o644,
			Size: int64(len(text)), ModTime: time.Unix(1e9, 0)}))
		testkit.Must(t, errorOf(w.Write(text)))
	}
	testkit.Must(t, w.Close())
	return workplace{[]string{"PATH=/usr/bin:/bin", fmt.Sprint("N=", files), "GIT_CONFIG_GLOBAL=" + os.DevNull,
		"TAR=" + testkit.WriteFile(t, t.TempDir()+"/tree.tar", archive.Bytes(), 0o644)}}
}

func (w workplace) run(t *testing.T, dir, script string) error {
	cmd := exec.CommandContext(t.Context(), "sh", "-c", `cd "$0" || exit; `+script, dir)
	cmd.Env = w.env
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w: %s", script, err, out)
	}
	return nil
}

// prepare runs the part of a workload that is not measured, in dir or in another node's view of it.
func (w workplace) prepare(t *testing.T, l workload, dir, elsewhere string) {
	if l.elsewhere {
		dir = elsewhere
	}
	if l.before != "" {
		testkit.Must(t, w.run(t, dir, l.before))
	}
}
