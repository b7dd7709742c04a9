package cluster

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"ssi/internal/id"
	"ssi/internal/testkit"
)

func TestIncarnation(t *testing.T) {
	path := filepath.Join(t.TempDir(), "run", fileIncarnation)
	first, _, err := incarnation(path)
	if err != nil || first == 0 {
		t.Fatalf("%d, %v", first, err)
	}
	if again, resumed, err := incarnation(path); again != first || !resumed || err != nil {
		t.Errorf("a restart of the daemon: %d, %v; it was %d", again, err, first)
	}
	testkit.Must(t, saveIncarnation(path, first+7))
	if got, _, err := incarnation(path); got != first+7 || err != nil {
		t.Errorf("saved %d, got %d, %v", first+7, got, err)
	}
	for _, text := range []string{"", "garbage", "0", "-1"} {
		testkit.Must(t, os.WriteFile(path, []byte(text), 0o644))
		if got, _, err := incarnation(path); err != nil || got <= first {
			t.Errorf("%q: %d, %v", text, got, err)
		}
	}
	testkit.Must(t, os.Remove(path))
	testkit.Must(t, os.Mkdir(path, 0o755))
	if _, _, err := incarnation(path); err == nil {
		t.Error("a directory is no number")
	}
}

func TestReadIdentity(t *testing.T) {
	dir := t.TempDir()
	if _, err := ReadIdentity(dir); !errors.Is(err, fs.ErrNotExist) {
		t.Errorf("none: %v", err)
	}
	for _, text := range []string{"", "{", "{}", `{"id":"x"}`, `{"id":"x","node":128}`, `{"node":1}`} {
		testkit.Must(t, os.WriteFile(filepath.Join(dir, fileCluster), []byte(text), 0o644))
		_, err := ReadIdentity(dir)
		if err == nil || errors.Is(err, fs.ErrNotExist) || !strings.Contains(err.Error(), dir) || !strings.Contains(err.Error(), "join again") {
			t.Errorf("%q: %v", text, err)
		}
	}
}

func TestWriteJSON(t *testing.T) {
	dir := t.TempDir()
	path := filepath.Join(dir, "x.json")
	want := peerFile{Addrs: map[id.Node]string{2: "a:1"}}
	for _, mode := range []fs.FileMode{0o600, 0o644} {
		testkit.Must(t, writeJSON(path, mode, want))
		var got peerFile
		if err := readJSON(path, &got); err != nil || got.Addrs[2] != "a:1" {
			t.Errorf("read %+v, %v", got, err)
		}
		if info, err := os.Stat(path); err != nil || info.Mode().Perm() != mode {
			t.Errorf("mode %v, %v", info.Mode(), err)
		}
	}
	if err := writeJSON(path, 0o644, func() {}); err == nil {
		t.Error("a function was written")
	}
	testkit.Must(t, os.Remove(path))
	testkit.Must(t, os.Mkdir(path, 0o755))
	if err := writeJSON(path, 0o644, want); err == nil {
		t.Error("a file replaced a directory")
	}
	left, err := filepath.Glob(filepath.Join(dir, ".tmp-*"))
	if err != nil || len(left) > 0 {
		t.Errorf("left behind: %v, %v", left, err)
	}
}

func TestFoundingKeepsSecrets(t *testing.T) {
	f := founding{CAKey: []byte("topsecret")}
	if s := fmt.Sprintf("%v %+v %#v %s", f, f, f, f); strings.Contains(s, "topsecret") || strings.Contains(s, "116") {
		t.Errorf("printed: %s", s)
	}
}

func TestSecretKey(t *testing.T) {
	for key, want := range map[string]bool{
		keyCAKey: true, "/sys/secret": true, "/sys/secret/x/y": true,
		"/sys/secrets": false, "/sys": false, "/a/sys/secret": false, "": false,
	} {
		if SecretKey(key) != want {
			t.Errorf("SecretKey(%q) = %v", key, !want)
		}
	}
}
