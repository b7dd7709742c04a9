package cfstest_test

import (
	"errors"
	"os"
	"os/exec"
	"testing"
	"time"

	. "ssi/cfs/cfstest"
	"ssi/internal/testkit"
)

// A change to a file that another node has open cannot be lost with the writer's node once its call has returned.
func TestSharedFileIsWrittenThrough(t *testing.T) {
	for _, twinSize := range []uint64{0, 1} {
		c := Start(t, Options{IdleTime: time.Hour, TwinSize: twinSize})
		testkit.WriteFile(t, c.Dir(1)+"/f", "old", 0o644)
		f, other := openFile(t, c.Dir(1)+"/f", os.O_RDWR), openFile(t, c.Dir(2)+"/f", os.O_RDONLY)
		for want, change := range map[string]func() error{
			"new": func() error { return writeAt(f, 0, "new") },
			"o":   func() error { return f.Truncate(1) },
		} {
			testkit.Must(t, errors.Join(writeAt(f, 0, "old"), f.Sync()))
			c.Do(Silence(1))
			mended := make(chan error, 1)
			go func() { mended <- c.Try(Last(100*time.Millisecond), Mend(1)) }()
			testkit.Must(t, change())
			wantContent(t, c.Export+"/f", want)
			testkit.Must(t, <-mended)
		}
		testkit.Must(t, other.Close())
		testkit.Eventually(t, "writes no longer wait", func() bool {
			before := c.Status(1)
			testkit.Must(t, writeAt(f, 0, "x"))
			return c.Status(1).Messages <= before.Messages+1
		})
	}
}

// A change takes effect in its own node's mappings even if the caller is killed while it waits for the server.
func TestKilledWhileWritingThrough(t *testing.T) {
	for script, want := range map[string]string{"exec truncate -s 1 f": "o\x00\x00", "printf new 1<>f": "new"} {
		c := Start(t, Options{IdleTime: time.Hour, Checkpoints: time.Hour})
		testkit.WriteFile(t, c.Dir(1)+"/f", "old", 0o644)
		f := openFile(t, c.Dir(1)+"/f", os.O_RDWR)
		openFile(t, c.Dir(2)+"/f", os.O_RDONLY)
		testkit.Must(t, writeAt(f, 0, "old"))
		mapped := mapFile(t, f, page, readWrite)
		testkit.Must(t, errorOf(loadMapped(mapped, 3)))
		wantContent(t, f.Name(), "old") // the command must find everything cached
		c.Do(Silence(1))
		logged := c.Status(1).Journal
		cmd := exec.Command("sh", "-c", script)
		cmd.Dir = c.Dir(1)
		testkit.Must(t, cmd.Start())
		testkit.Eventually(t, "the change is logged", func() bool { return c.Status(1).Journal > logged })
		testkit.Must(t, cmd.Process.Kill())
		if cmd.Wait() == nil {
			t.Errorf("%s did not wait", script)
		}
		c.Do(Mend(1))
		if got, err := loadMapped(mapped, 3); got != want || err != nil {
			t.Errorf("%s: the mapping has %q (%v), want %q", script, got, err, want)
		}
	}
}
