package vm

import (
	"bytes"
	"os"
	"testing"
	"time"

	"ssi/internal/testkit"
)

func TestLongCaptureKeepsEnd(t *testing.T) {
	f, err := os.Create(t.TempDir() + "/capture")
	testkit.Must(t, err)
	c, frame := newCapture(f), make([]byte, captureSnap)
	for range captureSize / captureSnap {
		c.frame(time.Now(), frame)
	}
	c.frame(time.Now(), []byte("last"))
	testkit.Must(t, c.close())
	older, err := os.ReadFile(f.Name() + ".1")
	testkit.Must(t, err)
	newer, err := os.ReadFile(f.Name())
	testkit.Must(t, err)
	const header = 24
	if len(older) > captureSize || !bytes.HasPrefix(newer, older[:header]) || !bytes.HasSuffix(newer, []byte("last")) {
		t.Errorf("the files have %d and %d bytes, and lack a header or the last frame", len(older), len(newer))
	}
}
