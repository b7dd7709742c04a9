package inspect

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"reflect"
	"slices"
	"strings"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/internal/testkit"
)

func load(t *testing.T) *Inspector {
	testkit.NeedRoot(t, "it loads BPF programs")
	if _, err := os.Stat("/sys/kernel/btf/vmlinux"); err != nil {
		t.Skip("skipped: the kernel has no BTF")
	}
	in, err := Load()
	testkit.Must(t, err)
	t.Cleanup(in.Close)
	return in
}

func TestDescriptors(t *testing.T) {
	in := load(t)
	r, w, err := os.Pipe()
	testkit.Must(t, err)
	defer func() { _, _ = r.Close(), w.Close() }()
	var st unix.Stat_t
	testkit.Must(t, unix.Fstat(int(r.Fd()), &st))

	own, err := in.Descriptors(os.Getpid())
	testkit.Must(t, err)
	ends := own[st.Ino]
	if len(ends) != 2 || int(ends[1].PID) != os.Getpid() || ends[1].FD != int32(w.Fd()) || ends[0].File == ends[1].File {
		t.Fatalf("the ends of the pipe are %+v", ends)
	}

	// The child has a PID namespace of its own. The second one has more matches than one run can report.
	for _, copies := range []int{600, 1500} {
		child := exec.Command("sleep", "600")
		child.ExtraFiles = slices.Repeat([]*os.File{w}, copies)
		child.SysProcAttr = &unix.SysProcAttr{Cloneflags: unix.CLONE_NEWPID}
		testkit.Must(t, child.Start())
		byInode, err1 := in.Holders(map[uint64]bool{st.Ino: true}, nil)
		_, tooMany := collect(in.holders, 0, func(_, _ uint64) bool { return false })
		byFile, err2 := in.Holders(nil, map[uint64]bool{ends[1].File: true})
		all, err3 := in.Descriptors(0)
		_, _ = child.Process.Kill(), child.Wait()
		testkit.Must(t, errors.Join(err1, err2, err3))
		if (tooMany != nil) != (copies > 1000) {
			t.Errorf("the fast program with %d matches: %v", copies, tooMany)
		}
		for name, found := range map[string][]Descriptor{"inode": byInode[st.Ino], "file": byFile[st.Ino], "all": all[st.Ino]} {
			for fd := range int32(copies) {
				if !slices.Contains(found, Descriptor{int32(child.Process.Pid), 3 + fd, ends[1].File}) {
					t.Fatalf("by %s, descriptor %d of %d is missing", name, 3+fd, copies)
				}
			}
			if slices.Contains(found, ends[0]) == (name == "file") {
				t.Errorf("by %s, the other end is wrong", name)
			}
		}
	}
}

func TestMappings(t *testing.T) {
	in := load(t)
	const anonymous = unix.MAP_PRIVATE | unix.MAP_ANONYMOUS
	size := os.Getpagesize()
	// describe maps a page between two inaccessible ones, changes it, and looks it up.
	describe := func(flags int, change func(page []byte) error) (Mapping, []string) {
		b, err := unix.Mmap(-1, 0, 3*size, unix.PROT_NONE, flags)
		testkit.Must(t, err)
		defer func() { _ = unix.Munmap(b) }()
		page := b[size : 2*size]
		testkit.Must(t, unix.Mprotect(page, unix.PROT_READ|unix.PROT_WRITE))
		testkit.Must(t, change(page))
		at := uint64(reflect.ValueOf(page).Pointer())
		all, err := in.Mappings(os.Getpid())
		testkit.Must(t, err)
		smaps, err := os.ReadFile("/proc/self/smaps")
		testkit.Must(t, err)
		_, entry, _ := strings.Cut(string(smaps), fmt.Sprintf("\n%08x-", at))
		_, entry, _ = strings.Cut(entry, "VmFlags:")
		line, _, _ := strings.Cut(entry, "\n")
		return all[slices.IndexFunc(all, func(m Mapping) bool { return m.Start == at })], strings.Fields(line)
	}
	touch := func(page []byte) error { page[0] = 1; return nil }
	for name, flags := range map[string]int{"ac": anonymous, "sh": unix.MAP_SHARED | unix.MAP_ANONYMOUS,
		"gd": anonymous | unix.MAP_GROWSDOWN, "nr": anonymous | unix.MAP_NORESERVE, "lo": anonymous | unix.MAP_LOCKED} {
		m, want := describe(flags, touch)
		if got, ok := m.Flags(); !ok || !slices.Equal(got, want) || !slices.Contains(got, name) || m.Private == (name == "sh") {
			t.Errorf("%s: %+v has %v, %v; want %v", name, m, got, ok, want)
		}
	}
	for _, unknown := range []uint64{1 << 11, 1 << 32, 1 << 63} {
		if got, ok := (Mapping{flags: 3 | unknown}).Flags(); ok {
			t.Errorf("flag %#x is taken for %v", unknown, got)
		}
	}
}

// The output for one process can need several reads, and end anywhere in the last.
func TestManyMappingsAndDescriptors(t *testing.T) {
	in := load(t)
	f, err := os.Open("/proc/self/exe")
	testkit.Must(t, err)
	defer func() { _ = f.Close() }()
	var st unix.Stat_t
	testkit.Must(t, unix.Fstat(int(f.Fd()), &st))
	var starts []uint64
	for range 700 {
		page, err1 := unix.Mmap(int(f.Fd()), 0, 1, unix.PROT_READ, unix.MAP_SHARED)
		fd, err2 := unix.FcntlInt(f.Fd(), unix.F_DUPFD_CLOEXEC, 0)
		testkit.Must(t, errors.Join(err1, err2))
		t.Cleanup(func() { _, _ = unix.Munmap(page), unix.Close(fd) })
		if starts = append(starts, uint64(reflect.ValueOf(page).Pointer())); len(starts) < 400 {
			continue
		}
		all, err1 := in.Mappings(os.Getpid())
		files, err2 := in.MappedFiles(os.Getpid())
		own, err3 := in.Descriptors(os.Getpid())
		testkit.Must(t, errors.Join(err1, err2, err3))
		descriptors := own[st.Ino]
		all = slices.DeleteFunc(all, func(m Mapping) bool { return files[m.Start] != descriptors[0].File })
		if len(all) != len(starts) || len(descriptors) != len(starts)+1 {
			t.Fatalf("found %d mappings and %d duplicates of %d", len(all), len(descriptors)-1, len(starts))
		}
	}
}
