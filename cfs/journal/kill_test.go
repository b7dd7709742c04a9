package journal

import (
	"bytes"
	"encoding/binary"
	"maps"
	"math/rand/v2"
	"os"
	"os/exec"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
	"ssi/internal/testkit"
)

// A child makes numbered changes to a log and a table, notes the number of each when it is made, and is killed. The
// next child goes on from there.
const (
	childVariable = "SSI_TEST_JOURNAL_CHILD"
	keys          = 11
	logLength     = 5 // records that a trim leaves
)

func payload(n int64) []byte {
	return bytes.Repeat(binary.LittleEndian.AppendUint64(nil, uint64(n)), 1+int(n*7919%300))
}

func number(record []byte) int64 { return int64(binary.LittleEndian.Uint64(record)) }

func deletes(n int64) bool { return n%7 == 0 }

// tableAfter is the table after change n.
func tableAfter(n int64) map[string]string {
	all := map[string]string{}
	for i := max(1, n-keys+1); i <= n; i++ {
		if !deletes(i) {
			all[string([]byte{byte(i % keys)})] = string(payload(i))
		}
	}
	return all
}

func mapDone(t *testing.T, f *os.File) []byte {
	done, err := unix.Mmap(int(f.Fd()), 0, 8, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_SHARED)
	testkit.Must(t, err)
	t.Cleanup(func() { unix.Munmap(done) })
	return done
}

func change(t *testing.T) {
	l, err := OpenLog(os.NewFile(3, "log"))
	testkit.Must(t, err)
	table, err := OpenTable(os.NewFile(4, "table"))
	testkit.Must(t, err)
	done := mapDone(t, os.NewFile(5, "done"))
	for end := time.Now().Add(testkit.Patience); time.Now().Before(end); {
		n := sys.LoadKept(done) + 1
		records, last := 0, int64(0)
		for record := range l.Records() {
			records, last = records+1, number(record)
		}
		l.Trim(records - logLength)
		b := payload(n)
		if last < n {
			if _, ok := l.Append(b[:3], b[3:]); !ok {
				t.Fatal("the log is full")
			}
		}
		if key := []byte{byte(n % keys)}; deletes(n) {
			testkit.Must(t, table.Delete(key))
		} else {
			testkit.Must(t, table.Put(key, b))
		}
		sys.StoreKept(done, n)
	}
}

func TestKilledAtAnyMoment(t *testing.T) {
	if os.Getenv(childVariable) != "" {
		change(t)
		return
	}
	log, err := CreateLog(24 << 10)
	testkit.Must(t, err)
	defer log.Close()
	table, err := createTable(32 << 10)
	testkit.Must(t, err)
	defer table.Close()
	doneFile, err := sys.MemoryFile("done", 0, make([]byte, 8))
	testkit.Must(t, err)
	defer doneFile.Close()
	done := mapDone(t, doneFile)
	for range 100 {
		child := exec.CommandContext(t.Context(), os.Args[0], "-test.run=^TestKilledAtAnyMoment$")
		child.Env, child.Stdout, child.Stderr = append(os.Environ(), childVariable+"=1"), os.Stderr, os.Stderr
		child.ExtraFiles = []*os.File{log.File(), table.File(), doneFile}
		goal, end := sys.LoadKept(done)+1+rand.Int64N(100), time.Now().Add(testkit.Patience)
		testkit.Must(t, child.Start())
		for sys.LoadKept(done) < goal && time.Now().Before(end) {
			time.Sleep(200 * time.Microsecond)
		}
		child.Process.Kill()
		if err := child.Wait(); child.ProcessState.Exited() || sys.LoadKept(done) < goal {
			t.Fatalf("the child has not worked until it was killed: %v", err)
		}
		checkLog(t, keep(t, log.File()), sys.LoadKept(done))
		checkTable(t, keep(t, table.File()), sys.LoadKept(done))
	}
}

// checkLog wants whole records in a row, up to the last change that was noted or the one after it.
func checkLog(t *testing.T, f *os.File, done int64) {
	l, err := OpenLog(f)
	testkit.Must(t, err)
	defer l.Close()
	var records, last int64
	for record := range l.Records() {
		if n := number(record); records > 0 && n != last+1 || !bytes.Equal(record, payload(n)) {
			t.Fatalf("after record %d comes %x", last, record)
		}
		records, last = records+1, number(record)
	}
	if last != done && last != done+1 || records < min(done, logLength) {
		t.Fatalf("after change %d the log has %d records, up to %d", done, records, last)
	}
}

func checkTable(t *testing.T, f *os.File, done int64) {
	table, err := OpenTable(f)
	testkit.Must(t, err)
	defer table.Close()
	if got := contents(table); !maps.Equal(got, tableAfter(done)) && !maps.Equal(got, tableAfter(done+1)) {
		t.Fatalf("the table is as neither change %d nor the next left it: %.16x", done, got)
	}
}
