package service

import (
	"bytes"
	"io/fs"
	"maps"
	"net/netip"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"github.com/coreos/go-systemd/v22/unit"
	"golang.org/x/sys/unix"

	"ssi/internal/api"
	"ssi/internal/whole"
)

// A service that has a place serves the virtual addresses of the cluster by itself. Package lvs/port finds the
// listeners; this tells it which are of such a service.

// socketsOf is the ports of the socket unit of a service; see systemd.socket(5). systemd says what is wrong with it.
func socketsOf(root, name string) (ports []api.PortRange) {
	for _, file := range filesOf(root, name+".socket") {
		text, _ := whole.Read(file, maxFile)
		options, _ := unit.DeserializeOptions(bytes.NewReader(text))
		for _, o := range options {
			proto := map[string]string{"ListenStream": "tcp", "ListenDatagram": "udp"}[o.Name]
			switch port := portOf(o.Value); {
			case o.Section != "Socket":
			case o.Value == "" && strings.HasPrefix(o.Name, "Listen"):
				ports = nil
			case proto != "" && port != 0:
				ports = append(ports, api.PortRange{Proto: proto, First: port, Last: port})
			}
		}
	}
	return ports
}

// portOf is that of an address of a socket unit; 0 for a path.
func portOf(address string) uint16 {
	if port, err := strconv.ParseUint(address, 10, 16); err == nil {
		return uint16(port)
	}
	address, _, _ = strings.Cut(address, "%") // an interface
	at, _ := netip.ParseAddrPort(address)
	return at.Port()
}

// filesOf is those of a unit in the order in which they count: its own, then the drop-ins by their names.
func filesOf(root, name string) (files []string) {
	drops := map[string]string{}
	for _, dir := range slices.Backward(unitDirs()) {
		if file := filepath.Join(root, dir, name); unix.Access(file, unix.F_OK) == nil {
			files = []string{file}
		}
		all, _ := filepath.Glob(filepath.Join(root, dir, name+".d", "*.conf")) // else there are none
		for _, file := range all {
			drops[filepath.Base(file)] = file
		}
	}
	for _, name := range slices.Sorted(maps.Keys(drops)) {
		files = append(files, drops[name])
	}
	return files
}

// Sockets has each service with a place, and the ports of its socket unit. The channel is closed when these change.
func (s *Services) Sockets() (map[string][]api.PortRange, <-chan struct{}) {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.own.Sockets, s.rewritten
}

// setOwn takes what the generator has found; mu is held.
func (s *Services) setOwn(f found) {
	if !maps.EqualFunc(f.Sockets, s.own.Sockets, slices.Equal) {
		close(s.rewritten)
		s.rewritten = make(chan struct{})
	}
	s.own = f
}

// Cgroups has the services with a place by the IDs of their cgroups on this node, which are the numbers of the inodes.
func (s *Services) Cgroups() map[uint64]string {
	placed, _ := s.Sockets()
	all := map[uint64]string{}
	eachCgroup(func(dir, unit string) {
		name, is := strings.CutSuffix(unit, ".service")
		var st unix.Stat_t
		if _, has := placed[name]; is && has && unix.Stat(dir, &st) == nil {
			all[st.Ino] = name
		}
	})
	return all
}

// eachCgroup calls f with that of each unit of this node. It does not look into these: a container may have units of
// the same names.
func eachCgroup(f func(dir, unit string)) {
	_ = filepath.WalkDir(cgroups, func(path string, d fs.DirEntry, err error) error {
		if err != nil || !d.IsDir() || path == cgroups || filepath.Ext(path) == ".slice" {
			return nil //nolint:nilerr // a cgroup that is gone has no processes
		}
		f(path, strings.TrimPrefix(d.Name(), "_")) // as systemd names what could be a file of the kernel
		return fs.SkipDir
	})
}
