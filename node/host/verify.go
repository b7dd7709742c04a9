package host

import (
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"ssi/cfs/iscsi"
	"ssi/internal/config"
	"ssi/netboot/initramfs"
)

// Verify checks the settings that differ from the running ones against this machine: addresses must be free, and
// files must be readable. webPort is the port on which the web view listens now, or "".
func (s Settings) Verify(running config.Config, webPort string) error {
	c, changes := s.File, config.Changes(running, s.File)
	changed := func(prefix string) bool {
		return slices.ContainsFunc(changes, func(c config.Change) bool { return strings.HasPrefix(c.Key, prefix) })
	}
	_, port, _ := net.SplitHostPort(running.Listen)
	sameNetwork, netboot := !changed("interface"), c.Netboot.Enable && changed("netboot.")
	for _, v := range []struct {
		key    string
		needed bool
		check  func() error
	}{
		{"listen", changed("listen") && sameNetwork, func() error { return canListen(c.Listen, port) }},
		{"web.listen", changed("web.listen") && c.Web.Listen != "" && sameNetwork,
			func() error { return canListen(c.Web.Listen, webPort) }},
		{"web.cert", changed("web.") && c.Web.Cert != "", func() error {
			_, err := tls.LoadX509KeyPair(c.Web.Cert, c.Web.Key)
			return err
		}},
		{"netboot.kernel", netboot, func() error { return pathsExist(c.Netboot.Kernel) }},
		{"netboot.modules", netboot, func() error { return pathsExist(c.Netboot.Modules) }},
		{"netboot.include", netboot, func() error { return pathsExist(c.Netboot.Include...) }},
		{"netboot.classes", netboot, func() error { return initramfs.CheckClasses(c.Netboot.Classes) }},
		{"storage.target", changed("storage"), func() error { return canLogIn(c.Storage, iscsi.Daemon) }},
	} {
		if !v.needed {
			continue
		}
		if err := v.check(); err != nil {
			return config.ErrorAt(config.Path, s.text, v.key, err)
		}
	}
	return nil
}

// canListen checks that addr is available once the listener on ownPort has closed.
func canListen(addr, ownPort string) error {
	l, err := net.Listen("tcp", addr)
	if err == nil {
		return l.Close()
	}
	if errors.Is(err, unix.EADDRINUSE) && strings.HasSuffix(addr, ":"+ownPort) {
		return nil
	}
	return err
}

// canLogIn checks that the daemon of open-iscsi is installed if a table needs it.
func canLogIn(tables []config.Storage, daemon string) error {
	needed := slices.ContainsFunc(tables, func(t config.Storage) bool { return t.Target != "" })
	if err := pathsExist(daemon); err != nil && needed {
		return fmt.Errorf("%w; install open-iscsi", err)
	}
	return nil
}

// pathsExist checks those of the values that are absolute paths.
func pathsExist(values ...string) error {
	for _, path := range values {
		if _, err := os.Lstat(path); err != nil && filepath.IsAbs(path) {
			return fmt.Errorf("%s: %w", path, errors.Unwrap(err))
		}
	}
	return nil
}
