package netboot

import (
	"crypto/sha256"
	"errors"
	"os"
	"os/exec"
	"strings"
	"testing"

	"ssi/internal/testkit"
	"ssi/netboot/initramfs"
	"ssi/netboot/loader"
)

// What was checked is known to a new life of the daemon, until it is written again.
func TestSums(t *testing.T) {
	s := &stock{dir: t.TempDir()}
	put := func(name, text string) {
		t.Helper()
		testkit.Must(t, os.WriteFile(s.path(name), []byte(text), 0o600))
	}
	class := classImage(initramfs.Classes()[0])
	for _, name := range []string{kernelName, class} {
		put(name, "this is "+name)
		_, err := s.entry(name, nil)
		testkit.Must(t, err)
	}
	s.writeSums()
	check := exec.Command("sha256sum", "--check", "--strict", sumsName)
	check.Dir = s.dir
	if out, err := check.CombinedOutput(); err != nil || strings.Count(string(out), ": OK") != 2 {
		t.Errorf("sha256sum: %v: %s", err, out)
	}

	s = &stock{dir: s.dir}
	if e, ok := s.summed(kernelName); !ok || e.Sum() != sha256.Sum256([]byte("this is "+kernelName)) {
		t.Errorf("after a restart %s is %+v, %v", kernelName, e, ok)
	}
	if _, ok := s.summed(initramfsName); ok {
		t.Error("a file that never was is known")
	}
	testkit.Eventually(t, "a kernel that was written is not known", func() bool {
		put(kernelName, "another kernel")
		_, ok := s.summed(kernelName)
		return !ok
	})
	if e, err := s.entry(kernelName, loader.Check(nil)); err != nil || e.Size() != 14 {
		t.Errorf("the other kernel: %+v, %v", e, err)
	}
	s.writeSums()
	for _, name := range []string{kernelName, class} {
		if _, ok := (&stock{dir: s.dir}).summed(name); !ok {
			t.Errorf("%s is not known after the sums were written anew", name)
		}
	}

	put(sumsName, "damaged  "+kernelName+"\n\x00\n"+strings.Repeat("0", 64)+"  ../evil\n")
	if _, ok := (&stock{dir: s.dir}).summed(kernelName); ok {
		t.Error("a damaged list is believed")
	}
	put(sumsName, strings.Repeat("x", maxSums+1))
	s.writeSums()
	if _, ok := (&stock{dir: s.dir}).summed(kernelName); !ok {
		t.Error("a list that is too long is not written anew")
	}

	// Where they cannot be written, files are served all the same.
	testkit.Must(t, errors.Join(os.Remove(s.path(sumsName)), os.MkdirAll(s.path(sumsName)+"/full", 0o700)))
	s = &stock{dir: s.dir}
	if _, err := s.entry(kernelName, nil); err != nil {
		t.Errorf("without sums: %v", err)
	}
	s.writeSums()
	if _, err := s.entry(kernelName, nil); err != nil {
		t.Errorf("after sums that cannot be written: %v", err)
	}
}

// What somebody else made is served without being read again.
func TestGive(t *testing.T) {
	s := &stock{dir: t.TempDir()}
	for _, name := range []string{kernelName, initramfsName} {
		testkit.Must(t, os.WriteFile(s.path(name), []byte(name), 0o600))
	}
	testkit.Must(t, Give(s.dir))
	for _, name := range []string{kernelName, initramfsName} {
		if e, ok := s.summed(name); !ok || e.Sum() != sha256.Sum256([]byte(name)) || !s.given() {
			t.Errorf("%s: %+v, %v, given: %v", name, e, ok, s.given())
		}
	}
	if err := Give(t.TempDir()); err == nil {
		t.Error("nothing is given")
	}
}
