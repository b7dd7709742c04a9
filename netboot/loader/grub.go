package loader

import (
	"fmt"
	"path"
	"regexp"
	"strings"
)

// The signed loaders, in Debian's packages shim-signed and grub-efi-amd64-signed.
const (
	ShimPath = "usr/lib/shim/shimx64.efi.signed"
	GRUBPath = "usr/lib/grub/x86_64-efi-signed/grubnetx64.efi.signed"
)

// GRUBConfig is the name under which that GRUB asks for its configuration.
const GRUBConfig = "grub/grub.cfg"

// NotForGRUB lists the characters that GRUB cannot pass to the kernel; it adds a backslash (lib/cmdline.c).
const NotForGRUB = `'\`

// Optional reports whether shim or GRUB ask for a name, and continue without it.
func Optional(name string) bool {
	name = strings.TrimLeft(name, "/")
	return strings.HasPrefix(name, "grub/") ||
		regexp.MustCompile(`^(revocations|shim_certificate)\w*\.efi$`).MatchString(path.Base(name))
}

// GRUB writes the configuration GRUBConfig. The signed GRUB has no HTTP, so it loads the files by TFTP. After a
// failure it reboots, so that the firmware finds the current leader.
func (b Boot) GRUB() ([]byte, error) {
	if _, err := b.check(); err != nil {
		return nil, fmt.Errorf("GRUB configuration: %w", err)
	}
	args := ""
	for _, p := range b.Cmdline {
		if strings.ContainsAny(p.Value, NotForGRUB) {
			return nil, fmt.Errorf("GRUB configuration: parameter %q has a quote or backslash", p.Key)
		}
		word := p.Key
		if p.Value != "" {
			word += "=" + p.Value
		}
		args += " '" + word + "'"
	}
	if b.BootIF {
		args += " BOOTIF=$net_default_mac"
	}
	return fmt.Appendf(nil, `echo 'ssi: loading kernel and initramfs'
if linux /%s%s; then
	if initrd /%s; then
		boot
	fi
fi
echo 'ssi: cannot start the kernel. Is the leader up? Under Secure Boot, is the kernel signed?'
sleep 10
reboot
`, b.Kernel, args, b.Initramfs), nil
}
