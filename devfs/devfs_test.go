package devfs

import (
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/internal/proc"
	"ssi/internal/testkit"
)

func TestClassify(t *testing.T) {
	line := func(nr int, a1, a2, a3 uint64) string {
		return fmt.Sprintf("%d 0x0 %#x %#x %#x 0x0 0x0 0x7ffc00000000 0x7f0000000000\n", nr, a1, a2, a3)
	}
	const claim = unix.O_RDWR | unix.O_EXCL
	for _, c := range []struct {
		line  string
		act   act
		flags uint32
	}{
		{line(unix.SYS_OPENAT, 1, unix.O_EXCL, 0), opens, unix.O_EXCL},
		{line(unix.SYS_OPENAT, 1, unix.O_PATH, 0), looks, 0},
		{line(unix.SYS_OPENAT2, 1, 0x1000, 0), opens, unix.O_WRONLY},
		{line(unix.SYS_STATX, 1, 0, 0), looks, 0},
		{line(unix.SYS_MOUNT, 1, 0, unix.MS_RDONLY), claims, claim},
		{line(unix.SYS_MOUNT, 1, 0, unix.MS_BIND), looks, 0},
		{line(unix.SYS_FSCONFIG, 6, 0, 0), claims, claim},
		{line(unix.SYS_IOCTL, unix.DM_TABLE_LOAD, 0, 0), claims, claim},
		{line(unix.SYS_IOCTL, unix.LOOP_GET_STATUS64, 0, 0), looks, 0},
		{line(unix.SYS_SWAPON, 0, 0, 0), swaps, 0},
		{"-1 0x7ffc00000000 0x7f0000000000\n", looks, 0},
		{"", looks, 0},
	} {
		if act, flags := classify(proc.ParseSyscall([]byte(c.line)), func(uint64) uint32 { return unix.O_WRONLY }); act != c.act || flags != c.flags {
			t.Errorf("%q: %d with %#o, want %d with %#o", c.line, act, flags, c.act, c.flags)
		}
	}
}

// The next life has the same numbers, also if this one was killed while it noted a name.
func TestNamesOutlive(t *testing.T) {
	path := filepath.Join(t.TempDir(), "names")
	all := []name{{Node: 2, Path: "sda", Type: unix.S_IFBLK}, {Node: 2, Path: "a\nb", Type: unix.S_IFCHR},
		{Node: 3, Path: "sda", Type: unix.S_IFBLK}}
	var got string
	for life := range len(all) + 1 {
		names, err := openNames(path)
		testkit.Must(t, err)
		got = ""
		for i := min(life, len(all)-1); i >= 0; i-- {
			n, err := names.find(all[i])
			testkit.Must(t, err)
			got += fmt.Sprint(n.id, ":", n.index, " ")
		}
		testkit.Must(t, names.file.Close())
		text, err := os.ReadFile(path)
		testkit.Must(t, err)
		testkit.Must(t, os.WriteFile(path, append(text, `{"Node":9,"Pa`...), 0o600))
	}
	if want := "4:1025 3:0 2:1024 "; got != want {
		t.Errorf("%q, want %q", got, want)
	}
}
