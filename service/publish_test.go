package service

import (
	"context"
	"log/slog"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"ssi/internal/api"
)

// A file system call that hangs in Prepare must not keep a node from managing its services.
func TestPrepareHangs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var log strings.Builder
		var wg sync.WaitGroup
		release, state := make(chan error), clone(api.ServiceState{})
		s := New(Config{Prepare: func(context.Context) error { return <-release },
			Log: slog.New(slog.NewTextHandler(&log, nil))})
		for _, stamp := range []string{"a", "b"} {
			s.compare(t.Context(), &wg, time.Now(), &state, found{Stamp: stamp}, api.RootInfo{Node: 1})
		}
		if state.Stamp != "b" || log.Len() == 0 {
			t.Errorf("stamp %q, log %q", state.Stamp, &log)
		}
		release <- nil // only one call is in progress
		wg.Wait()
	})
}

// Earlier disputes must not suppress a change whose first publication has lost a race.
func TestChangeAfterDisputes(t *testing.T) {
	s := New(Config{Prepare: func(context.Context) error { return nil }})
	s.files = files{read: "a", other: "b", asked: true, disputes: maxDisputes}
	var wg sync.WaitGroup
	defer wg.Wait()
	for try := range 2 {
		state := clone(api.ServiceState{Stamp: "b"})
		if s.compare(t.Context(), &wg, time.Now(), &state, found{Stamp: "c"}, api.RootInfo{}); state.Stamp != "c" {
			t.Errorf("try %d has published nothing", try)
		}
	}
}

func TestUnreadablePlacement(t *testing.T) {
	f, _ := generate(t, false, map[string]string{lib + "db.service": "", etc + "db.service.d/ssi.conf": linked + ".",
		etc + "masked.service": linked + "/dev/null", etc + "gone.service": linked + "nowhere/gone.service"})
	if len(f.Wrong) != 1 || !strings.Contains(f.Wrong[0], "ssi.conf") {
		t.Errorf("%q", f.Wrong)
	}
}
