package bootdisk

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"ssi/internal/testkit"
)

func TestNextBoot(t *testing.T) {
	const line = "root=UUID=1 ro quiet init=/sbin/ssi"
	const esp, conf = "/boot/efi" + systemdBootEntry, "title ssi\nlinux /m/6.2/linux\ninitrd /m/6.2/initrd\noptions " + line + "\n"
	plain, trial := debianMenu("6.1"), editGrub(debianMenu("6.1"), choice{"6.2", "6.1", true})
	old := Entry{"/boot/vmlinuz-6.1", "/boot/initrd.img-6.1", line}
	for name, c := range map[string]struct {
		files   map[string]string
		want    Entry
		refusal string
	}{
		"grub":           {files: map[string]string{grubMenu: plain}, want: old},
		"separate /boot": {files: map[string]string{grubMenu: strings.ReplaceAll(plain, "/boot/", "/")}, want: old},
		"new kernel": {files: map[string]string{grubMenu: trial, grubEnv: "# GRUB\nssi_trial=6.1\n###"},
			want: Entry{"/boot/vmlinuz-6.2", "/boot/initrd.img-6.2", "panic=10 " + line}},
		"failed kernel": {files: map[string]string{grubMenu: trial, grubEnv: "# GRUB\nssi_trial=6.2\n###"}, want: old},
		"systemd-boot":  {files: map[string]string{esp: conf}, want: Entry{"/boot/efi/m/6.2/linux", "/boot/efi/m/6.2/initrd", line}},
		"extlinux": {files: map[string]string{grubMenu: "menuentry 'other' {\n}\n",
			extlinux: "label a\n\tlinux /x\nlabel ssi\n\tKERNEL /vmlinuz-6.1\n\tappend initrd=/initrd.img-6.1 " + line + "\n"}, want: old},
		"no menu":     {refusal: "no boot menu"},
		"two menus":   {files: map[string]string{grubMenu: plain, esp: conf}, refusal: "several"},
		"variable":    {files: map[string]string{grubMenu: strings.ReplaceAll(plain, "quiet", "$vt_handoff")}, refusal: "variables"},
		"microcode":   {files: map[string]string{esp: conf + "initrd /ucode\n"}, refusal: "one initramfs"},
		"device tree": {files: map[string]string{esp: conf + "devicetree /dtb\n"}, refusal: "devicetree"},
		"grub-reboot": {files: map[string]string{grubMenu: plain, grubEnv: "# GRUB\nnext_entry=2\n###"}, refusal: "grub-reboot"},
	} {
		root := t.TempDir()
		for file, text := range c.files {
			testkit.Must(t, os.MkdirAll(filepath.Dir(root+file), 0o755))
			testkit.Must(t, os.WriteFile(root+file, []byte(text), 0o644))
		}
		got, err := NextBoot(root)
		got.Kernel, got.Initrd = strings.TrimPrefix(got.Kernel, root), strings.TrimPrefix(got.Initrd, root)
		if got != c.want || (err == nil) != (c.refusal == "") || err != nil && !strings.Contains(err.Error(), c.refusal) {
			t.Errorf("%s: got %q, %v; want %q, %q", name, got, err, c.want, c.refusal)
		}
	}
}
