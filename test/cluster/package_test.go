package cluster_test

import (
	"os"
	"os/exec"
	"strings"
	"testing"

	"ssi/internal/testkit"
	"ssi/internal/vmtest"
)

// packageScript installs, upgrades and removes the package $2 in a copy of this
// machine's root below $1, which is written to memory only.
const packageScript = `set -eu
mount -t tmpfs none "$1"
mkdir "$1/upper" "$1/work" "$1/root"
mount -t overlay -o "lowerdir=/,upperdir=$1/upper,workdir=$1/work" none "$1/root"
cp "$2" "$1/root/tmp/ssi.deb"
cd "$1/root"
for d in proc sys dev; do mount --rbind "/$d" "$d"; done
mount -t tmpfs none run
mkdir -p old
pivot_root . old
exec chroot . sh -euc '
	cd / && umount -l /old
	say() { echo "== $*"; }
	dpkg --purge ssi >/dev/null 2>&1; rm -rf /sbin/ssi /etc/ssi /var/lib/ssi
	rm -f /var/lib/man-db/auto-update # an index of all manual pages of this machine takes long
	dpkg -i /tmp/ssi.deb >/dev/null
	say "$(which ssi onnode cluster | tr "\n" " ")"
	say "$(ls -d /etc/ssi/* | tr "\n" " ")"
	test -s /usr/lib/systemd/system/ssi.service && test -s /usr/share/man/man5/ssi.toml.5.gz && test -s /usr/share/bash-completion/completions/onnode
	test -s /usr/include/cluster.h
	ssi version | grep -F "ssi $(dpkg-query -W ssi | cut -f2) "
	say "$(ssi lab run -n 2 -- onnode 2 uname -n)"
	echo "name = \"mine\"" >/etc/ssi/ssi.toml
	mkdir -p /var/lib/ssi && touch /var/lib/ssi/cluster.json
	dpkg -i /tmp/ssi.deb >/dev/null
	say "upgraded: $(cat /etc/ssi/ssi.toml)"
	dpkg --remove ssi >/dev/null
	say "removed: $(ls -d /sbin/ssi /usr/bin/onnode /etc/ssi/ssi.toml /var/lib/ssi/cluster.json 2>/dev/null | tr "\n" " ")"
	dpkg --purge ssi >/dev/null
	say "purged: $(ls -d /etc/ssi /var/lib/ssi 2>/dev/null)"
'`

// The package installs all commands, a cluster runs from it without the sources, an upgrade keeps the configuration,
// and a purge leaves nothing.
func TestPackage(t *testing.T) {
	testkit.Rotate(t)
	t.Parallel()
	testkit.NeedRoot(t, "it installs a package")
	testkit.Program(t, "dpkg-deb")
	cmd := exec.CommandContext(t.Context(), "unshare", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc",
		"sh", "-c", packageScript, "sh", t.TempDir(), vmtest.Package(t))
	cmd.Env = append(os.Environ(), "PATH=/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin")
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("%v\n%s", err, out)
	}
	var said []string
	for line := range strings.Lines(string(out)) {
		if text, ok := strings.CutPrefix(line, "== "); ok {
			said = append(said, strings.TrimSpace(text))
		}
	}
	want := []string{
		"/usr/sbin/ssi /usr/bin/onnode /usr/sbin/cluster",
		"/etc/ssi/nodedown.d /etc/ssi/nodeup.d /etc/ssi/ssi.toml",
		"node2",
		`upgraded: name = "mine"`,
		"removed: /etc/ssi/ssi.toml /var/lib/ssi/cluster.json",
		"purged:",
	}
	if got := strings.Join(said, "\n"); got != strings.Join(want, "\n") {
		t.Errorf("the package does\n%s\nwant\n%s\nall output:\n%s", got, strings.Join(want, "\n"), out)
	}
}
