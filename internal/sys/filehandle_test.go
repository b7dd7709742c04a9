package sys

import (
	"bytes"
	"errors"
	"testing"

	"golang.org/x/sys/unix"
)

func TestFileHandle(t *testing.T) {
	const path = "/dev/null" // devtmpfs and tmpfs have handles
	want, _, err := unix.NameToHandleAt(unix.AT_FDCWD, path, 0)
	if err != nil {
		t.Fatal(err)
	}
	var h FileHandle
	if err := h.Load(unix.AT_FDCWD, path); err != nil || h.Type != want.Type() || !bytes.Equal(h.Bytes(), want.Bytes()) {
		t.Errorf("got %d %x, %v; want %d %x", h.Type, h.Bytes(), err, want.Type(), want.Bytes())
	}
	if err := h.Load(unix.AT_FDCWD, t.TempDir()+"/missing"); !errors.Is(err, unix.ENOENT) || len(h.Bytes()) > 0 {
		t.Errorf("a missing file: %x, %v", h.Bytes(), err)
	}
}
