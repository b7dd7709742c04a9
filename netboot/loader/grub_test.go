package loader

import (
	"strings"
	"testing"
)

func TestGRUB(t *testing.T) {
	b := Boot{Kernel: "vmlinuz", Initramfs: "initrd.img", BootIF: true, Cmdline: Cmdline{{Key: "quiet"}, {Key: "a", Value: "$b; c"}}}
	text, err := b.GRUB()
	if want := "if linux /vmlinuz 'quiet' 'a=$b; c' BOOTIF=$net_default_mac; then\n\tif initrd /initrd.img; then"; err != nil ||
		!strings.Contains(string(text), want) {
		t.Errorf("got %s, %v", text, err)
	}
	for _, value := range []string{"it's", `a\b`, "a\nb"} {
		b.Cmdline[1].Value = value
		if _, err := b.GRUB(); err == nil {
			t.Errorf("the value %q is accepted", value)
		}
	}
	for name, want := range map[string]bool{"/grub/x86_64-efi/command.lst": true, "revocations_sbat.efi": true,
		"shim_certificate_0.efi": true, GRUB: false, "/vmlinuz": false} {
		if Optional(name) != want {
			t.Errorf("Optional(%q) is %v", name, !want)
		}
	}
}
