package proc

import (
	"os"
	"testing"

	"golang.org/x/sys/unix"
)

func TestRelativesOf(t *testing.T) {
	sid, err := unix.Getsid(0)
	if err != nil {
		t.Fatal(err)
	}
	r, ok := RelativesOf(int32(os.Getpid()))
	if !ok || int(r.Parent) != os.Getppid() || int(r.Group) != unix.Getpgrp() || int(r.Session) != sid {
		t.Errorf("%+v, %v", r, ok)
	}
	if _, ok := RelativesOf(1 << 30); ok {
		t.Error("a process that cannot be")
	}
}

func TestParseRelatives(t *testing.T) {
	if r, ok := parseRelatives([]byte("12 (a ) S 7 8) R 33 44 55 66 77 0")); !ok || r != (Relatives{'R', 33, 44, 55, 66, 77}) {
		t.Errorf("%+v, %v", r, ok)
	}
}

func FuzzRelatives(f *testing.F) {
	f.Add("12 (a) b) S 1 12 12 0 -1 0")
	f.Add(") S 1")
	f.Add("")
	f.Fuzz(func(_ *testing.T, s string) { _, _ = parseRelatives([]byte(s)) })
}
