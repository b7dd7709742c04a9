package fuse

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"ssi/internal/testkit"

	"golang.org/x/sys/unix"
)

// worked is for how many ns the threads of a process had a processor.
func worked(b *testing.B, pid int) (sum float64) {
	threads, err := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/schedstat", pid))
	testkit.Must(b, err)
	for _, path := range threads {
		var ns float64
		text, _ := os.ReadFile(path) // it may have ended
		_, _ = fmt.Sscan(string(text), &ns)
		sum += ns
	}
	return sum
}

// BenchmarkFUSE is a round trip to a server that has all in memory, and reads and writes of 1 MiB past the page cache; and the
// same on tmpfs. server-ns/op is the processor time of the server.
func BenchmarkFUSE(b *testing.B) {
	_, ours, path, _, server := stored(b, Terms{MaxWrite: 1 << 20, Background: 64, Flags: AtomicTruncate}, "inline")
	plain := path[:len(path)-len("/memory")]
	testkit.WriteFile(b, plain+"/file", "", 0o600)
	testkit.WriteFile(b, plain+"/new", "", 0o600)
	for _, where := range []struct{ name, dir string }{{"fuse", ours}, {"tmpfs", plain}} {
		dir, err := unix.Open(where.dir, unix.O_PATH, 0)
		testkit.Must(b, err)
		defer unix.Close(dir)
		file, err := unix.Open(where.dir+"/file", unix.O_RDWR|unix.O_DIRECT, 0)
		testkit.Must(b, err)
		defer unix.Close(file)
		data, err := unix.Mmap(-1, 0, 1<<20, unix.PROT_READ|unix.PROT_WRITE, unix.MAP_PRIVATE|unix.MAP_ANONYMOUS)
		testkit.Must(b, err)
		var x unix.Statx_t
		var st unix.Stat_t
		for _, c := range []struct {
			name  string
			bytes int64
			do    func() error
		}{
			{"getattr", 0, func() error {
				return unix.Statx(file, "", unix.AT_EMPTY_PATH|unix.AT_STATX_FORCE_SYNC, unix.STATX_BASIC_STATS, &x)
			}},
			{"lookup", 0, func() error { return unix.Fstatat(dir, "new", &st, 0) }},
			{"write", 1 << 20, func() error { _, err := unix.Pwrite(file, data, 0); return err }},
			{"read", 1 << 20, func() error { _, err := unix.Pread(file, data, 0); return err }},
		} {
			b.Run(c.name+"/"+where.name, func(b *testing.B) {
				b.SetBytes(c.bytes)
				before := worked(b, server.cmd.Process.Pid)
				for b.Loop() {
					if err := c.do(); err != nil {
						b.Fatal(err)
					}
				}
				b.ReportMetric((worked(b, server.cmd.Process.Pid)-before)/float64(b.N), "server-ns/op")
			})
		}
	}
}
