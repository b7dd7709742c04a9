package server

import (
	"fmt"
	"os"
	"os/exec"
	"testing"

	"golang.org/x/sys/unix"

	"ssi/internal/id"
	"ssi/internal/sys"
	"ssi/internal/testkit"
)

// TestReleasedDisk opens a disk whose server, of the last release, lost power.
func TestReleasedDisk(t *testing.T) {
	testkit.NeedRoot(t, "it mounts a disk image")
	dir := t.TempDir()
	var s *Server
	testkit.Must(t, sys.OnThread(func() (err error) {
		if err := unix.Unshare(unix.CLONE_NEWNS); err != nil {
			return err
		}
		if out, err := exec.Command("sh", "-ec", `tar -xf ../../testdata/released/e6d5524d/disk.tar.xz -C "$0"
			mount --make-rprivate /; mount -m -o loop "$0/disk" "$0/mnt"`, dir).CombinedOutput(); err != nil {
			return fmt.Errorf("mount the image: %w: %s", err, out)
		}
		s, err = Open(Config{Dir: dir + "/mnt", Boot: "another boot", Log: testkit.NewLog(t, "server").Logger})
		return err
	}))
	defer s.close()

	for node, stamp := range map[id.Node]uint64{1: 2, 2: 4, 3: 9} {
		if c := s.sessions[node]; c == nil || c.done != stamp {
			t.Errorf("session of node %d = %+v, want changes up to stamp %d", node, c, stamp)
		}
	}
	// An orphan is named after its signed handle, so it is only found if handles and their key are unchanged.
	if len(s.orphans.files) != 1 {
		t.Fatalf("%d removed files were kept, want 1", len(s.orphans.files))
	}
	for handle := range s.orphans.files {
		testkit.Must(t, s.files.with(handle, false, func(f *file) error {
			b, err := os.ReadFile(f.path())
			if string(b) != "orphan\n" {
				t.Errorf("the removed file contains %q", b)
			}
			return err
		}))
	}
}
