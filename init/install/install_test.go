package install

import (
	"bytes"
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"ssi/internal/testkit"

	"github.com/google/go-cmp/cmp"
)

// All is there, the old way to boot too, and all goes again.
func TestInstallAndUninstall(t *testing.T) {
	root := fakeRoot(t)
	before := tree(t, root)
	o := options(root)
	o.Default = false
	testkit.Must(t, Install(t.Context(), o))
	if got := read(t, root, "usr/sbin/ssi"); got != string(o.Binary) {
		t.Errorf("/sbin/ssi holds %q", got)
	}
	for _, p := range []string{"etc/ssi/ssi.toml", "var/lib/ssi/netboot", "cluster", "var/lib/ssi/cluster.json", "usr/local/share/man/man1/onnode.1", "etc/apt/apt.conf.d/90ssi"} {
		if _, err := os.Stat(filepath.Join(root, p)); err != nil {
			t.Error(err)
		}
	}
	if to, err := os.Readlink(filepath.Join(root, "usr/local/bin/onnode")); err != nil || to != Program {
		t.Errorf("the link leads to %q (%v)", to, err)
	}
	menu := read(t, root, "boot/grub/grub.cfg")
	if !strings.Contains(menu, "menuentry 'ssi' ") || strings.Count(menu, "vmlinuz-6.12.48 root=UUID=1234 ro quiet init=/sbin/ssi\n") != 1 ||
		!strings.Contains(menu, "init=/bin/other") || strings.Count(menu, "vmlinuz-6.1.0") != 1 || strings.Contains(menu, "GRUB_DEFAULT") {
		t.Errorf("menu:\n%s", menu)
	}
	// Again: nothing changes.
	once := tree(t, root)
	var out bytes.Buffer
	o.Out = &out
	testkit.Must(t, Install(t.Context(), o))
	if diff := cmp.Diff(once, tree(t, root)); diff != "" || strings.Contains(out.String(), "wrote") || strings.Contains(out.String(), "ran") {
		t.Errorf("a second run changed something:\n%s\n%s", diff, out.String())
	}
	testkit.Must(t, Uninstall(t.Context(), undoOptions(root)))
	if diff := cmp.Diff(before, tree(t, root)); diff != "" {
		t.Errorf("uninstall left:\n%s", diff)
	}
	testkit.Must(t, Uninstall(t.Context(), undoOptions(root)))
}

// A dry run names what the real one does, and changes nothing.
func TestDryRun(t *testing.T) {
	root := fakeRoot(t)
	before := tree(t, root)
	o := options(root)
	var dry, real bytes.Buffer
	o.DryRun, o.Out = true, &dry
	testkit.Must(t, Install(t.Context(), o))
	if diff := cmp.Diff(before, tree(t, root)); diff != "" {
		t.Errorf("a dry run changed:\n%s", diff)
	}
	o.DryRun, o.Out = false, &real
	testkit.Must(t, Install(t.Context(), o))
	for line := range strings.Lines(real.String()) {
		verb, what, _ := strings.Cut(strings.TrimSpace(line), " ")
		if what = strings.TrimSpace(what); verb != "created" && !strings.Contains(dry.String(), what) {
			t.Errorf("%q was not announced:\n%s", line, dry.String())
		}
	}
	u := undoOptions(root)
	installed := tree(t, root)
	u.DryRun = true
	testkit.Must(t, Uninstall(t.Context(), u))
	if diff := cmp.Diff(installed, tree(t, root)); diff != "" {
		t.Errorf("a dry uninstall changed:\n%s", diff)
	}
}

func TestUnsupportedComesFirst(t *testing.T) {
	var out bytes.Buffer
	o := options(fakeRoot(t))
	o.Unsupported, o.Out = []string{"processor: arm64"}, &out
	if testkit.Must(t, Install(t.Context(), o)); !strings.HasPrefix(out.String(), "warning: unsupported processor: arm64\n") {
		t.Errorf("the output is %.100q", out.String())
	}
}

// A newer program replaces an older one, which is kept; what was there before
// the first one comes back in the end.
func TestUpgrade(t *testing.T) {
	root := fakeRoot(t)
	write(t, root, "usr/sbin/ssi", "zero")
	before := tree(t, root)
	o := options(root)
	testkit.Must(t, Install(t.Context(), o))
	o.Binary = []byte("\x7fELF two")
	testkit.Must(t, Install(t.Context(), o))
	if a, b := read(t, root, "usr/sbin/ssi"), read(t, root, "usr/sbin/ssi.old"); a != "\x7fELF two" || b != "\x7fELF one" {
		t.Errorf("ssi %q, ssi.old %q", a, b)
	}
	testkit.Must(t, Uninstall(t.Context(), undoOptions(root)))
	if diff := cmp.Diff(before, tree(t, root)); diff != "" {
		t.Errorf("uninstall left:\n%s", diff)
	}
}

// What the operator has changed stays and is named; so does the cluster.
func TestUninstallKeeps(t *testing.T) {
	root := fakeRoot(t)
	testkit.Must(t, Install(t.Context(), options(root)))
	write(t, root, "etc/ssi/ssi.toml", "name = \"mine\"\n")
	write(t, root, "etc/grub.d/41_ssi", "#!/bin/sh\n# mine\n")
	write(t, root, "var/lib/ssi/netboot/kernel", "k")
	u := undoOptions(root)
	u.Purge = false
	var out bytes.Buffer
	u.Out = &out
	testkit.Must(t, Uninstall(t.Context(), u))
	for _, want := range []string{"kept         /etc/ssi/ssi.toml: it was modified after installation", "kept         /etc/grub.d/41_ssi:", "netboot: it is not empty", "--purge"} {
		if !strings.Contains(out.String(), want) {
			t.Errorf("%q is not said:\n%s", want, out.String())
		}
	}
	for _, p := range []string{"etc/ssi/ssi.toml", "etc/grub.d/41_ssi", "var/lib/ssi/cluster.json", "var/lib/ssi/cluster.json.key"} {
		read(t, root, p)
	}
	for _, p := range []string{"usr/sbin/ssi", "usr/local/bin/onnode", "var/lib/ssi/install.d"} {
		if _, err := os.Lstat(filepath.Join(root, p)); err == nil {
			t.Errorf("%s is left", p)
		}
	}
	// Minds may change: what was kept can be purged later.
	testkit.Must(t, Uninstall(t.Context(), undoOptions(root)))
	if _, err := os.Lstat(filepath.Join(root, "var/lib/ssi")); err == nil {
		t.Error("the state was not purged")
	}
}

// A machine that has a cluster keeps it, and its configuration.
func TestKeepsCluster(t *testing.T) {
	root := fakeRoot(t)
	write(t, root, "var/lib/ssi/cluster.json", "mine")
	write(t, root, "etc/ssi/ssi.toml", "# mine")
	o := options(root)
	o.Found = func(context.Context, string) (string, error) { t.Error("a second cluster was founded"); return "", nil }
	testkit.Must(t, Install(t.Context(), o))
	if read(t, root, "var/lib/ssi/cluster.json")+read(t, root, "etc/ssi/ssi.toml") != "mine# mine" {
		t.Error("something was replaced")
	}
	u := undoOptions(root)
	u.Purge = false
	testkit.Must(t, Uninstall(t.Context(), u))
	read(t, root, "var/lib/ssi/cluster.json")
	read(t, root, "etc/ssi/ssi.toml")
	if _, err := os.Lstat(filepath.Join(root, recordFile)); err == nil {
		t.Error("the record is left")
	}
}

// Whatever the moment in which a run is killed: uninstall brings the system
// back, and so does install, again, then uninstall.
func TestKilledInstall(t *testing.T) {
	done := tree(t, installed(t))
	for n := 1; ; n++ {
		root := fakeRoot(t)
		before := tree(t, root)
		step, killed := killAt(n)
		o := options(root)
		o.step = step
		err := Install(t.Context(), o)
		if !killed() {
			testkit.Must(t, err)
			if n < 30 {
				t.Errorf("only %d changes were found", n)
			}
			return
		}
		if err == nil {
			t.Fatalf("change %d: the run ended well", n)
		}
		if n%2 == 0 {
			testkit.Must(t, Install(t.Context(), options(root)))
			if diff := cmp.Diff(done, tree(t, root), ignoreRecord()); diff != "" {
				t.Fatalf("killed at change %d, then installed:\n%s", n, diff)
			}
		}
		testkit.Must(t, Uninstall(t.Context(), undoOptions(root)))
		if diff := cmp.Diff(before, tree(t, root)); diff != "" {
			t.Fatalf("killed at change %d, then uninstalled:\n%s", n, diff)
		}
	}
}

// The same for an upgrade over a program that was there before.
func TestKilledUpgrade(t *testing.T) {
	for n := 1; ; n++ {
		root := fakeRoot(t)
		write(t, root, "usr/sbin/ssi", "zero")
		before := tree(t, root)
		testkit.Must(t, Install(t.Context(), options(root)))
		step, killed := killAt(n)
		o := options(root)
		o.step, o.Binary = step, []byte("\x7fELF two")
		err := Install(t.Context(), o)
		if !killed() {
			testkit.Must(t, err)
			return
		}
		testkit.Must(t, Uninstall(t.Context(), undoOptions(root)))
		if diff := cmp.Diff(before, tree(t, root)); diff != "" {
			t.Fatalf("killed at change %d, then uninstalled:\n%s", n, diff)
		}
	}
}

// The same for uninstall.
func TestKilledUninstall(t *testing.T) {
	for n := 1; ; n++ {
		root := fakeRoot(t)
		write(t, root, "usr/sbin/ssi", "zero")
		before := tree(t, root)
		testkit.Must(t, Install(t.Context(), options(root)))
		step, killed := killAt(n)
		u := undoOptions(root)
		u.step = step
		err := Uninstall(t.Context(), u)
		if !killed() {
			testkit.Must(t, err)
			return
		}
		testkit.Must(t, Uninstall(t.Context(), undoOptions(root)))
		if diff := cmp.Diff(before, tree(t, root)); diff != "" {
			t.Fatalf("killed at change %d:\n%s", n, diff)
		}
	}
}

func installed(t *testing.T) string {
	root := fakeRoot(t)
	testkit.Must(t, Install(t.Context(), options(root)))
	return root
}

// ignoreRecord leaves the order of the record's entries out: all else must be
// the same.
func ignoreRecord() cmp.Option {
	return cmp.FilterPath(func(p cmp.Path) bool { return strings.Contains(p.String()+p.GoString(), recordFile) }, cmp.Ignore())
}

// Where a package brought the program and an example of the configuration, an
// installation adds what makes it boot, and an uninstall leaves the package as it was.
func TestInstallPackaged(t *testing.T) {
	root := fakeRoot(t)
	o := options(root)
	write(t, root, "var/lib/dpkg/info/ssi.list", "/.\n/usr/sbin/ssi\n/etc/ssi/ssi.toml\n")
	write(t, root, "usr/sbin/ssi", string(o.Binary))
	write(t, root, "etc/ssi/ssi.toml", string(o.Config))
	before := tree(t, root)
	o.Network = func() (Network, error) {
		return Network{Links: []Link{{Name: "eth0", MAC: "52:54:00:00:00:01", MTU: 1500, Addrs: prefixes("10.0.0.1/24")}}}, nil
	}
	testkit.Must(t, Install(t.Context(), o))
	if _, err := os.Lstat(filepath.Join(root, "usr/local/bin/onnode")); err == nil {
		t.Error("the links of the package were made a second time")
	}
	if !strings.Contains(read(t, root, "boot/grub/grub.cfg"), "init=/sbin/ssi") {
		t.Error("there is no boot entry")
	}
	if text := read(t, root, "etc/ssi/ssi.toml"); !strings.HasPrefix(text, string(o.Config)) || !strings.Contains(text, "\n[[interface]]\n") {
		t.Errorf("an example that nobody changed does not get the network of the machine:\n%s", text)
	}
	testkit.Must(t, Uninstall(t.Context(), undoOptions(root)))
	if diff := cmp.Diff(before, tree(t, root)); diff != "" {
		t.Errorf("uninstall left:\n%s", diff)
	}
}
