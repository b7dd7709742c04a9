package pid1

import (
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"go.uber.org/goleak"

	"ssi/internal/keeper"
	"ssi/internal/proc"
	"ssi/internal/testkit"
)

// The role spawn leaves files, the node role is told and takes them, also after
// both were started anew.
func TestFilesOfOtherRoles(t *testing.T) {
	defer goleak.VerifyNone(t)
	log := slog.New(slog.DiscardHandler)
	s, r := &store{files: map[string]*os.File{}}, &ring{more: make(chan struct{}, 1)}
	defer s.close()
	requests := make(chan request, 1)
	open := func(may rights) (*keeper.Client, func()) {
		l, theirs, err := newLink(log, s, r, requests, may)
		testkit.Must(t, err)
		c, err := keeper.New(theirs, log, func(proc.Exit) {})
		testkit.Must(t, err)
		return c, func() {
			_ = c.Close()
			l.close()
		}
	}
	node, endNode := open(runsNode)
	spawn, endSpawn := open(keepsFiles)
	path := filepath.Join(t.TempDir(), "file")
	testkit.Must(t, os.WriteFile(path, []byte("kept"), 0o600))
	put := func(names ...string) {
		t.Helper()
		f, err := os.Open(path)
		testkit.Must(t, err)
		defer f.Close()
		for _, name := range names {
			testkit.Must(t, spawn.Put(name, f))
		}
	}
	put("gate.b", "gate.a", "view", "api")
	testkit.Receive(t, "the node role is told", node.Kept())
	want := []string{"gate.a", "gate.b"}
	if names, err := node.Names("gate."); err != nil || !slices.Equal(names, want) {
		t.Errorf("%v, %v", names, err)
	}
	getty, endGetty := open(letsIn)
	f, err := os.Open(path)
	testkit.Must(t, err)
	for n := 0; err == nil; n++ {
		if err = getty.Put(fmt.Sprintf("login.%d", n), f); n > keeper.MaxFiles {
			t.Fatal("logins may leave any number of files")
		}
	}
	if err = spawn.Put("gate.c", f); err != nil { // else nobody could start anything any more
		t.Errorf("the roles find no room beside logins: %v", err)
	}
	_ = f.Close()
	logins, err := getty.Names("login.")
	for _, name := range append(logins, "gate.c") {
		err = errors.Join(err, getty.Drop(name))
	}
	if err != nil {
		t.Error(err)
	}
	endGetty()
	if err := spawn.RestartSpawn(); err == nil {
		t.Error("the role spawn may restart itself")
	}
	if err := spawn.Shutdown(keeper.Halt); err == nil {
		t.Error("the role spawn may end the machine")
	}
	if len(requests) > 0 {
		t.Error("its request was passed on")
	}
	endSpawn()
	endNode()
	node, endNode = open(runsNode)
	defer endNode()
	spawn, endSpawn = open(keepsFiles)
	defer endSpawn()
	if names, err := spawn.Names(""); err != nil || !slices.Equal(names, []string{"api", "gate.a", "gate.b", "view"}) {
		t.Errorf("%v, %v", names, err)
	}
	f, err = node.Take("gate.a")
	testkit.Must(t, err)
	defer f.Close()
	b := make([]byte, 10)
	if n, _ := f.ReadAt(b, 0); string(b[:n]) != "kept" {
		t.Errorf("%q", b[:n])
	}
	if err := node.Drop("gate.a"); err != nil {
		t.Error(err)
	}
	if _, err := node.Take("gate.a"); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("%v", err)
	}
	if names, err := node.Names("gate."); err != nil || !slices.Equal(names, want[1:]) {
		t.Errorf("%v, %v", names, err)
	}
}

// The end of a process reaches the first life of the node role that reads, after those that hang or crash.
func TestEndsOutlastLives(t *testing.T) {
	log, r := slog.New(slog.DiscardHandler), &ring{more: make(chan struct{}, 1)}
	r.add(proc.Exit{PID: 7})
	for life := range 4 {
		l, theirs, err := newLink(log, nil, r, nil, runsNode)
		testkit.Must(t, err)
		told := make(chan proc.Exit, 1)
		c, err := keeper.New(theirs, log, func(e proc.Exit) { told <- e })
		testkit.Must(t, err)
		if e := testkit.Receive(t, fmt.Sprint("life ", life, " is told"), told); e.PID != 7 {
			t.Errorf("life %d hears of %+v", life, e)
		}
		_ = c.Close()
		l.close()
	}
}
