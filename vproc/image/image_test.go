package image

import (
	"bytes"
	"errors"
	"slices"
	"strings"
	"testing"
	"time"

	"ssi/internal/testkit"
	"ssi/vproc/inject"
)

// sample is a stream with this memory.
func sample(t testing.TB, memory []byte) []byte {
	var b bytes.Buffer
	w, err := WriteHead(&b, &Process{Machine: &Machine{}, Threads: []*Thread{{Tid: 7}}, Layout: make([]uint64, layoutWords),
		Exe: 1, Inodes: []*Inode{{}}, Credentials: &Credentials{Users: make([]uint64, 4), Groups: make([]uint64, 4)}})
	testkit.Must(t, err)
	testkit.Must(t, errors.Join(w.sparse(ofMemory, 0, memory), w.record(ofEnd, 0, nil), w.w.Flush()))
	return b.Bytes()
}

// records reads a stream to its end.
func records(stream []byte) (all []header, err error) {
	r, err := ReadHead(bytes.NewReader(stream))
	for err == nil {
		var h header
		if h, _, err = r.record(maxData); h.Of == ofEnd {
			break
		}
		all = append(all, h)
	}
	return all, err
}

func TestZerosAreLeftOut(t *testing.T) {
	memory := make([]byte, 5*pageSize+3)
	memory[pageSize], memory[3*pageSize-1], memory[5*pageSize] = 1, 1, 1
	got, err := records(sample(t, memory))
	if want := []header{{ofMemory, 2 * pageSize, pageSize}, {ofMemory, 3, 5 * pageSize}}; err != nil || !slices.Equal(got, want) {
		t.Errorf("%v, %v; want %v", got, err, want)
	}
}

func TestEveryDamageShows(t *testing.T) {
	good := sample(t, []byte("some memory"))
	for i := range good {
		bad := slices.Clone(good)
		bad[i] ^= 0x10
		if _, err := records(bad); err == nil {
			t.Errorf("byte %d may be changed", i)
		}
		if _, err := records(good[:i]); err == nil {
			t.Errorf("it may end after %d bytes", i)
		}
	}
}

func FuzzStream(f *testing.F) {
	f.Add(sample(f, []byte("some memory")))
	f.Fuzz(func(t *testing.T, stream []byte) {
		if all, err := records(stream); err == nil && slices.ContainsFunc(all, func(h header) bool { return h.Size > maxData }) {
			t.Errorf("%v", all)
		}
	})
}

func TestForeignMachine(t *testing.T) {
	for why, change := range map[string]func(*Process){
		"the processor lacks AVX1024": func(p *Process) { p.Machine.Features = append(p.Machine.Features, "AVX1024") },
		"it ran on Linux 2.6.11":      func(p *Process) { p.Machine = &Machine{Kernel: "2.6.11"} },
		"the processor lacks sha4096": func(p *Process) { p.Machine.Instructions = append(p.Machine.Instructions, "sha4096") },
		"it needs 1073741824 MiB":     func(p *Process) { p.Size = 1 << 50 },
	} {
		r := Restorer{Process: &Process{Machine: plainHost(t).machine}, host: plainHost(t)}
		change(r.Process)
		if err := r.checkMachine(); err == nil || !strings.Contains(err.Error(), why) {
			t.Errorf("%v, want %q", err, why)
		}
	}
}

func TestLater(t *testing.T) {
	for was, want := range map[[4]int64][4]int64{
		{1, 2, 0, 0}: {1, 2, 0, 0}, {1, 2, 3, 100_000}: {1, 2, 1, 600_000}, {0, 0, 1, 500_000}: {0, 0, 0, 1}, {0, 0, 0, 7}: {0, 0, 0, 1},
	} {
		if got := later(inject.Bytes(was), 1500*time.Millisecond, time.Microsecond); !bytes.Equal(got, inject.Bytes(want)) {
			t.Errorf("%v: %v, want %v", was, got, want)
		}
	}
}

func plainHost(t *testing.T) *Host {
	h, err := NewHost()
	testkit.Must(t, err)
	return h
}
