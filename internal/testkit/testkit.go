// Package testkit provides shared test helpers. Eventually waits for a condition, Receive waits on a channel, Must
// fails a test on an error, and a Log can be read while it is written. Other helpers create sockets, create files
// for other users, skip or rotate tests, and report retries and expected failures.
//
// Every wait times out after Patience and fails the test, stating what it waited for. Resources are released when
// the test ends. Only Serve starts a goroutine, which the test's cleanup waits for. A Log has its own lock and calls
// nothing while holding it. Helpers that can end a test must be called from the test's goroutine.
//
// The package imports no other ssi package, so every test can use it. Production code must never import it. A helper
// belongs here only if at least three packages use it; other helpers stay with their tests.
package testkit

import (
	"os"
	"os/exec"
	"path/filepath"
	"reflect"
	"testing"
	"time"
)

// Patience bounds every wait of the tests. Nothing takes nearly as long on an idle
// machine; a busy one makes no test fail.
const Patience = 2 * time.Minute

// Eventually waits until ok.
func Eventually(t testing.TB, what string, ok func() bool) {
	end := time.Now().Add(Patience)
	for pause := time.Millisecond; !ok(); pause = min(2*pause, 16*time.Millisecond) {
		if time.Now().After(end) {
			t.Helper()
			t.Fatalf("not within %v: %s", Patience, what)
		}
		time.Sleep(pause)
	}
}

// Receive waits for the next value of a channel, or for its end.
func Receive[T any](t testing.TB, what string, c <-chan T) T {
	select {
	case v := <-c:
		return v
	case <-time.After(Patience):
		t.Helper()
		t.Fatalf("not within %v: %s", Patience, what)
		panic("not reached")
	}
}

// Must ends the test if there is an error. Without one it costs a benchmark nothing:
// Helper would.
func Must(t testing.TB, err error) {
	if err != nil {
		t.Helper()
		t.Fatal(err)
	}
}

// NeedRoot leaves out the test if it does not run as root; why is what it does.
func NeedRoot(t testing.TB, why string) {
	t.Helper()
	if os.Geteuid() != 0 {
		t.Skip("skipped: needs root: " + why)
	}
}

// Long leaves out the test if only short ones are wanted; why is what takes long.
func Long(t testing.TB, why string) {
	t.Helper()
	if testing.Short() {
		t.Skip("skipped: -short is set: " + why)
	}
}

// Program finds a program of the machine; without it the test is left out.
func Program(t testing.TB, name string) (path string) {
	t.Helper()
	path, err := exec.LookPath(name)
	if err != nil {
		t.Skipf("skipped: %s is not installed", name)
	}
	return path
}

// Dir is an empty directory that other users may enter, with a path that is short
// enough for sockets; t.TempDir is neither.
func Dir(t testing.TB) string {
	t.Helper()
	dir, err := os.MkdirTemp("", "ssi")
	Must(t, err)
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	Must(t, os.Chmod(dir, 0o755))
	return dir
}

// WriteFile writes a file, with the directories above it, and returns its path.
func WriteFile[B string | []byte](t testing.TB, path string, b B, mode os.FileMode) string {
	t.Helper()
	Must(t, os.MkdirAll(filepath.Dir(path), 0o755))
	Must(t, os.WriteFile(path, []byte(b), mode))
	return path
}

// Equal fails the test if got differs from want.
func Equal[T any](t testing.TB, what string, got, want T) {
	t.Helper()
	if !reflect.DeepEqual(got, want) {
		t.Errorf("%s: %+v, want %+v", what, got, want)
	}
}
