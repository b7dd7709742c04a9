package netboot

import (
	"context"
	"errors"
	"io/fs"
	"os"
	"slices"
	"sync"

	"ssi/internal/config"
	"ssi/internal/whole"
	"ssi/netboot/initramfs"
	"ssi/netboot/loader"
	"ssi/netboot/machine"
)

// The files of the previous kernel.
const (
	previousKernel    = "previous-" + kernelName
	previousInitramfs = "previous-" + initramfsName
	previousStamp     = "previous-" + stampName
)

const (
	// maxFailures is how often a machine may load a kernel without starting, before it gets the previous one.
	maxFailures = 2
	// maxAttempts is the number of machines whose boots are counted.
	maxAttempts = 1024
)

// MakePrevious makes the files of the kernel to which machines fall back, or removes them if release is "". Call it
// before MakeFiles, with the same settings: files that only change their role are not built again.
func MakePrevious(ctx context.Context, dir, root string, c config.Netboot, release string,
	conf initramfs.Config) (err error) {
	s := &stock{dir: dir, root: root}
	remove := func() error { return s.remove(previousStamp, previousKernel, previousInitramfs) }
	if s.given() {
		return nil
	}
	if _, stamp, err := s.describe(c, "", conf); err == nil && s.stamped(previousStamp, stamp) {
		if err := s.install(fileSet{previousKernel, previousInitramfs, previousStamp},
			fileSet{kernelName, initramfsName, stampName}, stamp); err != nil {
			return err
		}
	}
	if release == "" {
		return remove()
	}
	c.Kernel = release
	conf, stamp, err := s.describe(c, "", conf)
	if err == nil && s.stamped(previousStamp, stamp) {
		return nil
	}
	if err = errors.Join(err, remove()); err != nil {
		return err
	}
	if s.stamped(stampName, stamp) {
		err = errors.Join(os.Link(s.path(kernelName), s.path(previousKernel)),
			os.Link(s.path(initramfsName), s.path(previousInitramfs)))
		if err == nil {
			return whole.Write(s.path(previousStamp), 0o600, []byte(stamp))
		}
	}
	if _, err = s.build(ctx, conf, fileSet{previousKernel, previousInitramfs, previousStamp}, stamp); err != nil {
		return errors.Join(err, remove())
	}
	return nil
}

// keepPrevious saves a mirror the download of files that have become the previous ones. Its caller checks them.
func (s *stock) keepPrevious(files []File) {
	current := map[string]string{previousKernel: kernelName, previousInitramfs: initramfsName}
	for _, f := range files {
		name, ok := current[f.Name]
		if ok && !s.has(f) && s.has(File{Name: name, Sum: f.Sum}) && s.remove(f.Name) == nil {
			_ = os.Link(s.path(name), s.path(f.Name)) // or it is fetched
		}
	}
}

// addPrevious adds the previous kernel, if this node has made it (own) or the cluster lists it.
func (t *term) addPrevious(own bool) {
	if own {
		if _, err := os.Stat(t.stock.path(previousStamp)); err != nil {
			return
		}
	} else if shared, _, _ := readShared(t.Registry.Stale()); shared == nil ||
		!slices.ContainsFunc(shared.Files, func(f File) bool { return f.Name == previousKernel }) {
		return
	}
	kernel, err := t.stock.entry(previousKernel, loader.KernelCheck(loader.BIOS))
	image, err2 := t.stock.entry(previousInitramfs, loader.InitramfsCheck)
	if err = errors.Join(err, err2); err == nil {
		t.entries[previousKernel], t.entries[previousInitramfs], t.previous = kernel, image, true
	} else if !errors.Is(err, fs.ErrNotExist) {
		t.log.Error("machines have no previous kernel to fall back to", "op", "netboot", "err", err)
	}
}

// Retry gives the current kernel another chance on the machines that have fallen back to the previous one.
func (s *Service) Retry() {
	s.attempts.mu.Lock()
	defer s.attempts.mu.Unlock()
	clear(s.attempts.of)
}

// Release returns the release of the kernel that the cluster serves, or "".
func (s *Service) Release() string {
	if shared, _, _ := readShared(s.Registry.Stale()); shared != nil {
		return shared.Release
	}
	return ""
}

// attempts counts the boots of each machine that did not get as far as asking for admission.
type attempts struct {
	mu sync.Mutex // a leaf
	of map[machine.MAC]*attempt
}

type attempt struct {
	release  string
	failures int  // includes the current boot, once it has loaded its files
	loading  bool // it has a script; other downloads are those of a node that mirrors the files
	fellBack bool
}

// begin notes that a machine asks what to boot, and reports whether it must get the kernel before release.
func (a *attempts) begin(mac machine.MAC, release string) (previous bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.of == nil || len(a.of) >= maxAttempts {
		a.of = map[machine.MAC]*attempt{}
	}
	m := a.of[mac]
	if m == nil || m.release != release {
		m = &attempt{release: release}
		a.of[mac] = m
	}
	m.loading, m.fellBack = true, m.failures >= maxFailures
	return m.fellBack
}

// loaded notes that a machine has fetched an initramfs.
func (a *attempts) loaded(mac machine.MAC) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if m := a.of[mac]; m != nil && m.loading {
		m.loading, m.failures = false, m.failures+1
	}
}

// started notes that ssi runs on a machine and has a network.
func (a *attempts) started(mac machine.MAC) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if m := a.of[mac]; m != nil && !m.fellBack {
		delete(a.of, mac)
	}
}

// failed lists the machines that have fallen back from release.
func (a *attempts) failed(release string) (macs []string) {
	a.mu.Lock()
	defer a.mu.Unlock()
	for mac, m := range a.of {
		if m.fellBack && m.release == release {
			macs = append(macs, mac.String())
		}
	}
	slices.Sort(macs)
	return macs
}
