package install

import (
	"bytes"
	"path/filepath"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"ssi/internal/config"
	"ssi/internal/testkit"
)

// The root is shared by CFS unless that cannot be, or NFS is asked for. No configuration of the operator is changed.
func TestShare(t *testing.T) {
	const services = "\n[machine]\nservices = true\n"
	for name, c := range map[string]struct {
		flag, fs, there string
		root            string // "": it is refused
		says            string // "": no word of either way
	}{
		"not asked":         {fs: "f2fs", root: config.RootLocal},
		"share":             {flag: "share", fs: "ext4", root: config.RootCFS},
		"share an image":    {flag: "share", root: config.RootCFS},
		"share what cannot": {flag: "share", fs: "f2fs", root: config.RootNFS, says: "is on f2fs: it is shared by NFS\n"},
		"cfs":               {flag: "cfs", fs: "xfs", root: config.RootCFS},
		"cfs in any case":   {flag: "cfs", fs: "f2fs", root: config.RootCFS, says: "is on f2fs\n"},
		"nfs":               {flag: "nfs", fs: "ext4", root: config.RootNFS},
		"nfs stays":         {flag: "share", there: `root = "nfs"` + services, root: config.RootNFS, says: "stays shared by NFS"},
		"nfs stays unasked": {there: `root = "nfs"`, root: config.RootNFS},
		"cfs stays":         {flag: "share", fs: "fuse.cfs", there: `root = "cfs"` + services, root: config.RootCFS},
		"no key":            {flag: "share", there: `name = "mine"`, says: `set root = "cfs" there`},
		"no services":       {flag: "share", there: `root = "nfs"`, says: `set root = "nfs" there, and services`},
		"cfs against nfs":   {flag: "cfs", there: `root = "nfs"` + services, says: `set root = "cfs" there`},
		"nfs against cfs":   {flag: "nfs", there: `root = "cfs"` + services, says: `set root = "nfs" there`},
	} {
		t.Run(name, func(t *testing.T) {
			root := fakeRoot(t)
			if c.there != "" {
				write(t, root, "etc/ssi/ssi.toml", c.there)
			}
			var out bytes.Buffer
			before, o := tree(t, root), options(root)
			o.Share, o.CFS, o.NFS = c.flag == "share", c.flag == "cfs", c.flag == "nfs"
			o.RootFS, o.Config, o.Out = c.fs, []byte(read(t, "../..", "docs/ssi.toml")), &out
			if err := Install(t.Context(), o); c.root != "" {
				testkit.Must(t, err)
				got, err := config.Load(filepath.Join(root, configFile))
				if err != nil || got.Root != c.root || got.Machine.Services != (c.flag != "") {
					t.Errorf("root %q, services %v, %v", got.Root, got.Machine.Services, err)
				}
				testkit.WriteFile(t, root+"/.cfs/orphans/file", "", 0o600) // a server has run
				testkit.Must(t, Uninstall(t.Context(), undoOptions(root)))
			} else if err != nil {
				out.WriteString(err.Error())
			}
			if said := out.String(); !strings.Contains(said, c.says) ||
				c.says == "" && (strings.Contains(said, "NFS") || strings.Contains(said, "CFS")) {
				t.Errorf("it says, instead of %q:\n%s", c.says, said)
			}
			if diff := cmp.Diff(before, tree(t, root)); diff != "" {
				t.Errorf("left:\n%s", diff)
			}
		})
	}
}

func TestMountedAt(t *testing.T) {
	for dir, want := range map[string]string{"/proc": "proc", t.TempDir(): "", "/no/such": ""} {
		if got := mountedAt(dir); got != want {
			t.Errorf("%s: %q, want %q", dir, got, want)
		}
	}
}
