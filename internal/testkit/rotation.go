package testkit

import (
	"hash/crc32"
	"os"
	"strconv"
	"testing"
)

const (
	// turnEnv is a number that selects one group of the tests that call Rotate. If it is empty, all of them run.
	turnEnv = "SSI_TEST_TURN"
	// turns is the number of groups.
	turns = 5
)

// Rotate skips a costly test unless it is the turn of its group, which depends on the test's name. It must be called
// first, and never by a data-safety test.
func Rotate(t testing.TB) {
	t.Helper()
	text := os.Getenv(turnEnv)
	if text == "" {
		return
	}
	turn, err := strconv.ParseUint(text, 10, 32)
	if err != nil {
		t.Fatalf("%s=%s: want a number", turnEnv, text)
	}
	if group := crc32.ChecksumIEEE([]byte(t.Name())) % turns; uint32(turn)%turns != group {
		t.Skipf("skipped: not its turn; it runs with %s=%d, or with its AREA", turnEnv, group)
	}
}
