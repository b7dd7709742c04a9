package vmtest

import (
	"context"
	"path/filepath"
	"strings"
	"testing"

	"ssi/internal/kmod"
)

// SANSubsystem is the name of an NVMe SAN.
const SANSubsystem = "nqn.2026-12.test.ssi:target"

const nvmeInit = sanInit + `cd /sys/kernel/config/nvmet
mkdir ports/1 subsystems/` + SANSubsystem + `
cd subsystems/` + SANSubsystem + `
echo 1 >attr_allow_any_host
mkdir namespaces/1
echo -n /dev/vda >namespaces/1/device_path
echo 1 >namespaces/1/resv_enable
echo 1 >namespaces/1/enable
cd ../../ports/1
echo tcp >addr_trtype
echo ipv4 >addr_adrfam
echo ` + Portal1 + ` >addr_traddr
echo 4420 >addr_trsvcid
ln -s ../../subsystems/` + SANSubsystem + ` subsystems/
PS1='ready # ' exec sh
`

// NVMe serves a raw image as namespace 1 of SANSubsystem, by TCP at Portal1, until the test ends.
func (n *Net) NVMe(segment, image string) SAN {
	n.t.Helper()
	return n.san(segment, image, backportedKernel(n.t), nvmeInit, "nvmet_tcp")
}

// backportedKernel returns a cloud kernel from Debian 13's backports. The NVMe target has reservations only since
// Linux 6.13. It skips the test if that cannot be had.
func backportedKernel(t testing.TB) Kernel {
	t.Helper()
	dir := Made(t, "kernel-backported", func(ctx context.Context, path string) error {
		tmp := t.TempDir()
		// mmdebstrap knows the address and the keys of the archive. It has nothing to install.
		out, err := run(ctx, tmp, "mmdebstrap", "--variant=extract", "--format=null",
			`--setup-hook=export APT_CONFIG=$MMDEBSTRAP_APT_CONFIG; apt-get -q update && `+
				`apt-get -q download $(apt-cache search --names-only '^linux-image-6\.18\..*-cloud-amd64$' | `+
				`cut -d' ' -f1 | sort -V | tail -n 1)`, "trixie-backports")
		debs, _ := filepath.Glob(tmp + "/*.deb") // the pattern is valid
		if len(debs) != 1 {
			t.Skipf("skipped: no Linux 6.18 in Debian 13's backports: %v: %s", err, lastLines([]byte(out)))
		}
		if _, err := run(ctx, tmp, "dpkg", "-x", debs[0], path); err != nil {
			return err
		}
		index, err := kmod.Open(unpacked(path).Modules)
		if err != nil {
			return err
		}
		return index.Save()
	})
	return unpacked(dir).uncompressed(t)
}

// unpacked returns the kernel of a package of Debian 13 in a directory.
func unpacked(dir string) Kernel {
	images, _ := filepath.Glob(dir + "/boot/vmlinuz-*") // the pattern is valid, and users notice a missing file
	image := strings.Join(images, " ")
	version := strings.TrimPrefix(image, dir+"/boot/vmlinuz-")
	return Kernel{Version: version, Image: image, Modules: dir + "/usr/lib/modules/" + version}
}
