package cfstest_test

import (
	"errors"
	"os"
	"testing"
	"time"

	. "ssi/cfs/cfstest"
	"ssi/internal/testkit"
)

// A change to a file that another node has open cannot be lost with the writer's node once its call has returned.
func TestSharedFileIsWrittenThrough(t *testing.T) {
	for _, twinSize := range []uint64{0, 1} {
		c := Start(t, Options{TwinSize: twinSize})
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
