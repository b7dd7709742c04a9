package bootdisk

import (
	"os"
	"strings"
	"testing"

	"github.com/google/go-cmp/cmp"

	"ssi/internal/testkit"
)

// debianMenu is shaped like the output of update-grub after `ssi install`.
func debianMenu(release string) string {
	return strings.ReplaceAll(`menuentry 'Debian GNU/Linux' --class os {
	linux	/boot/vmlinuz-V root=UUID=1 ro
}
menuentry 'ssi' --class os $menuentry_id_option 'ssi' {
	if [ x$grub_platform = xxen ]; then insmod xzio; fi
	echo	'Loading Linux V ...'
	linux	/boot/vmlinuz-V root=UUID=1 ro  quiet init=/sbin/ssi
	echo	'Loading initial ramdisk ...'
	initrd	/boot/initrd.img-V
}
`, "V", release)
}

func TestEditGrub(t *testing.T) {
	const want = `menuentry 'Debian GNU/Linux' --class os {
	linux	/boot/vmlinuz-6.2 root=UUID=1 ro
}
menuentry 'ssi' --class os $menuentry_id_option 'ssi' {
	if [ x$grub_platform = xxen ]; then insmod xzio; fi
# ssi: begin
if [ "$ssi_trial" != '6.2' ]; then
set ssi_trial='6.2'
save_env ssi_trial
echo 'Trying Linux 6.2 ...'
if linux /boot/vmlinuz-6.2 panic=10 root=UUID=1 ro quiet init=/sbin/ssi; then
if initrd /boot/initrd.img-6.2; then
boot
fi
fi
fi
# ssi: end
	echo	'Loading Linux 6.1 ...'
	linux	/boot/vmlinuz-6.1 root=UUID=1 ro  quiet init=/sbin/ssi
	echo	'Loading initial ramdisk ...'
	initrd	/boot/initrd.img-6.1
}
# ssi: begin
menuentry 'ssi, previous kernel' $menuentry_id_option 'ssi-previous' {
	if [ x$grub_platform = xxen ]; then insmod xzio; fi
	echo	'Loading Linux 6.1 ...'
	linux	/boot/vmlinuz-6.1 root=UUID=1 ro  quiet init=/sbin/ssi
	echo	'Loading initial ramdisk ...'
	initrd	/boot/initrd.img-6.1
}
# ssi: end
`
	if diff := cmp.Diff(want, editGrub(debianMenu("6.2"), choice{"6.2", "6.1", true})); diff != "" {
		t.Error(diff)
	}
	if diff := cmp.Diff(debianMenu("6.2"), editGrub(want, choice{next: "6.2"})); diff != "" {
		t.Error(diff)
	}
	if other := "menuentry 'Debian' {\n\tlinux /vmlinuz-6.1\n}\n"; editGrub(other, choice{"6.2", "6.1", true}) != other {
		t.Error("an entry of the distribution was changed")
	}
}

func TestOtherLoaders(t *testing.T) {
	const entries = "/boot/efi/loader/entries/"
	label := func(name, release string) string {
		return "label " + name + "\n\tlinux /boot/vmlinuz-" + release + "\n\tinitrd /boot/initrd.img-" + release + "\n"
	}
	m := newMachine(t)
	testkit.Must(t, os.Remove(m.Root+grubMenu))
	m.put(m.Shared, k2, 1)
	m.expectError("no entry for grub, systemd-boot or extlinux names kernel " + k2)

	testkit.WriteFile(t, m.Root+entries+"ssi.conf", "title ssi\nversion "+k1+"\nlinux /0123/"+k1+"/linux\n", 0o644)
	testkit.WriteFile(t, m.Root+"/boot/efi/0123/"+k1+"/linux", "", 0o644)
	m.expectError("did not create /0123/" + k2 + "/linux")

	testkit.WriteFile(t, m.Root+"/boot/efi/0123/"+k2+"/linux", "", 0o644)
	testkit.WriteFile(t, m.Root+extlinux, label("l0", k1)+"\n"+label("ssi", k1), 0o644)
	m.expect(k2, k1, "", k1, k2)
	for name, want := range map[string]string{
		entries + "ssi.conf":          "title ssi\nversion " + k2 + "\nlinux /0123/" + k2 + "/linux\n",
		entries + "ssi-previous.conf": "title ssi, previous kernel\nversion " + k1 + "\nlinux /0123/" + k1 + "/linux\n",
		extlinux:                      label("l0", k1) + "\n" + label("ssi", k2) + begin + label("ssi-previous", k1) + end,
	} {
		if got, _ := os.ReadFile(m.Root + name); string(got) != want {
			t.Errorf("%s: got %q, want %q", name, got, want)
		}
	}
}
