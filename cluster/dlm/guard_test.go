package dlm

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"ssi/internal/testkit"
)

// The watchdog, a plain file here, is fed within the lease only, and never after a reset that failed.
func TestGuard(t *testing.T) {
	dog, err := os.Create(filepath.Join(t.TempDir(), "dog"))
	testkit.Must(t, err)
	defer dog.Close()
	g := guard{dog: dog, reset: func() error { return errCut }}
	for i, c := range []struct {
		leased, lost bool
		fed          int64
	}{{false, false, 0}, {true, false, 1}, {false, true, 1}, {true, false, 1}} {
		g.leased = func() bool { return c.leased }
		lost := g.feed()
		if lost {
			g.doom()
			testkit.Must(t, g.disarm())
		}
		if info, err := dog.Stat(); err != nil || lost != c.lost || info.Size() != c.fed {
			t.Fatalf("step %d: lost %v, %+v, %v, want %+v", i, lost, info, err, c)
		}
	}
}

func TestNoWatchdog(t *testing.T) {
	dev := t.TempDir()
	testkit.WriteFile(t, filepath.Join(dev, "watchdog0"), "", 0o600) // it takes no time
	for want, load := range map[string]error{"none was found": errCut, "all are in use": nil} {
		_, err := openWatchdog(dev, time.Second, func(string) error { return load })
		if !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%v, want %q", err, want)
		}
	}
}
