package journal

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"slices"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/internal/sys"
	"ssi/internal/testkit"
)

// keep is a file as a keeper would hand it out.
func keep(t testing.TB, f *os.File) *os.File {
	fd, err := unix.FcntlInt(f.Fd(), unix.F_DUPFD_CLOEXEC, 0)
	testkit.Must(t, err)
	return os.NewFile(uintptr(fd), f.Name())
}

// resident is the bytes of memory that a file takes.
func resident(t *testing.T, f *os.File) int {
	var st unix.Stat_t
	testkit.Must(t, unix.Fstat(int(f.Fd()), &st))
	return int(st.Blocks) * 512
}

// hugePage is what a file may take beyond its needs at each end of its data, where the machine gives it huge pages.
const hugePage = 2 << 20

func noise(r *rand.Rand, most int) []byte {
	b := make([]byte, r.IntN(most+1))
	for i := range b {
		b[i] = byte(r.Uint32()) | byte(r.IntN(2)*0xff) // often like the mark of a wrap
	}
	return b
}

func contents(table *Table) map[string]string {
	all := map[string]string{}
	for key, value := range table.All() {
		all[string(key)] = string(value)
	}
	return all
}

func TestLogAgainstAList(t *testing.T) {
	for seed := range uint64(40) {
		r := rand.New(rand.NewPCG(seed, 0))
		l, err := CreateLog(1 + int(seed)*13)
		testkit.Must(t, err)
		var model [][]byte
		for step := range 1500 {
			switch n := r.IntN(40); {
			case n == 0:
				f := keep(t, l.File())
				testkit.Must(t, l.Close())
				l, err = OpenLog(f)
				testkit.Must(t, err)
			case n < 12:
				n := r.IntN(4)
				l.Trim(n)
				model = model[min(n, len(model)):]
			default:
				head, data := noise(r, 8), noise(r, 40)
				want := slices.Concat(head, data)
				fits, free := l.Fits(len(want)), l.Size()-l.Used()
				record, ok := l.Append(head, data)
				// The free bytes are in two pieces at most, and in one if the log is empty.
				if need := word + padded(len(want)); ok != fits || ok && need > free ||
					!ok && (free > 2*need || len(model) == 0 && free >= need) {
					t.Fatalf("seed %d, step %d: %d bytes into %d: %v, fits %v", seed, step, need, free, ok, fits)
				}
				if ok && len(want) > 0 {
					record[0]++
					want[0]++
				}
				if ok {
					model = append(model, want)
				}
			}
			if got := slices.Collect(l.Records()); !slices.EqualFunc(got, model, bytes.Equal) || !l.sound() {
				t.Fatalf("seed %d, step %d: records %x, want %x; sound: %v", seed, step, got, model, l.sound())
			}
		}
		testkit.Must(t, l.Close())
	}
}

func TestShrink(t *testing.T) {
	l, err := CreateLog(16 << 20)
	testkit.Must(t, err)
	defer l.Close()
	data := bytes.Repeat([]byte{1}, 12<<20)
	for range 2 {
		record, _ := l.Append(nil, data)
		if l.Shrink(); !bytes.Equal(record, data) {
			t.Fatal("a record was lost")
		}
		l.Trim(1)
		if l.Shrink(); resident(t, l.File()) > keptWarm+hugePage {
			t.Fatalf("an empty log takes %d bytes", resident(t, l.File()))
		}
	}
}

func TestTableAgainstAMap(t *testing.T) {
	for seed := range uint64(10) {
		r := rand.New(rand.NewPCG(seed, 0))
		table, err := createTable(8192)
		testkit.Must(t, err)
		model := map[string]string{}
		for step := range 3000 {
			key := bytes.Repeat([]byte{byte(r.IntN(8))}, r.IntN(6))
			switch n := r.IntN(100); {
			case n == 0:
				f := keep(t, table.File())
				testkit.Must(t, table.Close())
				table, err = OpenTable(f)
				testkit.Must(t, err)
			case n == 1:
				for key, value := range table.All() {
					testkit.Must(t, table.Put(key, value))
				}
			case n < 30:
				testkit.Must(t, table.Delete(key))
				delete(model, string(key))
			default:
				value := noise(r, 100)
				testkit.Must(t, table.Put(key, value))
				model[string(key)] = string(value)
			}
			if step%5 == 0 && !maps.Equal(contents(table), model) {
				t.Fatalf("seed %d, step %d: %q, want %q", seed, step, contents(table), model)
			}
		}
		testkit.Must(t, table.Close())
	}
}

func TestFullTable(t *testing.T) {
	const live = 1 << 14
	table, err := createTable(live)
	testkit.Must(t, err)
	defer table.Close()
	key := func(i int) []byte { return fmt.Appendf(nil, "%056d", i) } // 64 bytes as an entry
	for range 2 {
		n := 0
		for ; n < live && table.Put(key(n), nil) == nil; n++ {
		}
		if err := table.Put(key(n), nil); !errors.Is(err, errFull) || n < live/64 || len(contents(table)) != n {
			t.Fatalf("after %d entries, of which it has %d: %v", n, len(contents(table)), err)
		}
		for i := range n {
			testkit.Must(t, table.Delete(key(i)))
		}
	}
	if err := table.Put(nil, make([]byte, 4*live)); !errors.Is(err, errFull) || len(contents(table)) != 0 {
		t.Fatalf("a huge value: %v", err)
	}
}

func TestTableTakesLittleMemoryAndWork(t *testing.T) {
	table, err := CreateTable()
	testkit.Must(t, err)
	defer table.Close()
	const keys, puts, size = 1000, 30_000, 500
	value, copied := make([]byte, size), 0
	for i := range puts {
		half := table.half
		testkit.Must(t, table.Put(fmt.Append(nil, i%keys), value))
		if table.half != half {
			copied += table.compacted
		}
	}
	if n := resident(t, table.File()); n > 3*keys*size+3*hugePage || copied > 2*puts*size {
		t.Fatalf("it takes %d bytes, and has copied %d", n, copied)
	}
}

func TestOpenRefusesOtherFiles(t *testing.T) {
	l, err := CreateLog(64)
	testkit.Must(t, err)
	defer l.Close()
	if _, err := OpenTable(l.File()); err == nil {
		t.Error("a log is taken for a table")
	}
	l.mem.all[stateAt-1]++
	if _, err := OpenLog(l.File()); err == nil {
		t.Error("another version is taken")
	}
	if _, err := CreateLog(0); err == nil {
		t.Error("a log of no size is made")
	}
}

func image(t *testing.T, magic string, state uint64, body []byte) *os.File {
	head := make([]byte, headerSize)
	binary.NativeEndian.PutUint64(head[copy(head, magic):], state)
	f, err := sys.MemoryFile("image", 0, slices.Concat(head, body))
	testkit.Must(t, err)
	t.Cleanup(func() { f.Close() })
	return f
}

// What opens, works.
func FuzzOpenLog(f *testing.F) {
	l, err := CreateLog(96)
	testkit.Must(f, err)
	defer l.Close()
	for i := range 12 {
		if _, ok := l.Append([]byte("a record"), make([]byte, i)); !ok {
			l.Trim(2)
		}
		f.Add(uint32(l.first/word), uint32(l.last/word), bytes.Clone(l.mem.body))
		f.Add(uint32(l.first/word+1), uint32(i), bytes.Clone(l.mem.body))
	}
	f.Fuzz(func(t *testing.T, first, last uint32, body []byte) {
		l, err := OpenLog(image(t, logMagic, uint64(first)<<32|uint64(last), body))
		if err != nil {
			return
		}
		defer l.Close()
		var want [][]byte
		for record := range l.Records() {
			want = append(want, bytes.Clone(record))
		}
		if _, ok := l.Append(nil, []byte("new")); ok {
			want = append(want, []byte("new"))
		}
		l.Trim(1)
		if got := slices.Collect(l.Records()); !slices.EqualFunc(got, want[min(1, len(want)):], bytes.Equal) || !l.sound() {
			t.Fatalf("records %x, want all but the first of %x", got, want)
		}
	})
}

func FuzzOpenTable(f *testing.F) {
	table, err := createTable(64)
	testkit.Must(f, err)
	defer table.Close()
	for i := range byte(12) {
		testkit.Must(f, errors.Join(table.Put([]byte{i % 3}, []byte("value")), table.Delete([]byte{i % 4})))
		f.Add(table.mem.state(), bytes.Clone(table.mem.body))
		f.Add(table.mem.state()+uint64(i), bytes.Clone(table.mem.body))
	}
	f.Fuzz(func(t *testing.T, state uint64, body []byte) {
		table, err := OpenTable(image(t, tableMagic, state, body))
		if err != nil {
			return
		}
		defer table.Close()
		want := contents(table)
		if table.Put([]byte("k"), []byte("new")) == nil {
			want["k"] = "new"
		}
		if got := contents(table); !maps.Equal(got, want) || !table.sound() {
			t.Fatalf("%q, want %q", got, want)
		}
	})
}
