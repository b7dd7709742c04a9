package bootdisk

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"

	"ssi/internal/whole"
)

const (
	grubMenu   = "/boot/grub/grub.cfg"
	grubEnv    = "/boot/grub/grubenv"
	updateGrub = "/usr/sbin/update-grub"
	extlinux   = "/boot/extlinux/extlinux.conf"
	// systemdBootEntry is relative to the EFI system partition.
	systemdBootEntry = "/loader/entries/ssi.conf"

	// trialVariable names, in GRUB's environment block, the kernel that has been tried.
	trialVariable = "ssi_trial"
	// Lines between these comments are replaced whenever a menu is written.
	begin, end = "# ssi: begin\n", "# ssi: end\n"
)

// menuFiles lists the files to which `ssi install` may have added an entry.
func menuFiles() []string {
	return []string{grubMenu, extlinux, "/boot/efi" + systemdBootEntry, "/efi" + systemdBootEntry,
		"/boot" + systemdBootEntry}
}

// edit makes ssi's entry in one of menuFiles offer c.
func edit(name, text string, c choice) string {
	switch name {
	case grubMenu:
		return editGrub(text, c)
	case extlinux:
		return editExtlinux(text, c)
	}
	return retarget(text, c.next)
}

// writeMenu makes the entries that `ssi install` has added offer c. Each file is replaced atomically.
func (u *update) writeMenu(ctx context.Context, c choice) error {
	found := c.next == u.Running
	for _, name := range menuFiles() {
		path := filepath.Join(u.Root, name)
		old, err := os.ReadFile(path)
		if os.IsNotExist(err) {
			continue
		}
		text := string(old)
		if err == nil && name == grubMenu && u.OldMenu && exists(filepath.Join(u.Root, updateGrub)) {
			text, err = u.generateGrub(ctx)
		}
		if err != nil {
			return err
		}
		text = edit(name, text, c)
		if text != string(old) {
			if err := u.writeEntries(path, text); err != nil {
				return err
			}
		}
		if dir, isEntry := strings.CutSuffix(path, "/ssi.conf"); isEntry {
			if err := u.writePrevious(dir+"/ssi-previous.conf", text, c.fallback); err != nil {
				return err
			}
		}
		found = found || strings.Contains(text, c.next)
	}
	if u.OldMenu = false; !found {
		return fmt.Errorf("no entry for grub, systemd-boot or extlinux names kernel %s; add one", c.next)
	}
	return nil
}

// generateGrub returns the menu that update-grub makes.
func (u *update) generateGrub(ctx context.Context) (string, error) {
	const output = grubMenu + ".ssi"
	defer func() { _ = os.Remove(filepath.Join(u.Root, output)) }() // or it is overwritten next time
	if err := u.run(ctx, updateGrub, "-o", output); err != nil {
		return "", err
	}
	b, err := os.ReadFile(filepath.Join(u.Root, output))
	return string(b), err
}

// writeEntries replaces a menu, if the files that ssi's entries name exist. GRUB's paths depend on its view of the
// disks, so they are looked up by their last element.
func (u *update) writeEntries(path, text string) error {
	entries, esp := text, ""
	if dir, _, ok := strings.Cut(path, "/loader/entries/"); ok {
		esp = dir
	} else if filepath.Base(path) == filepath.Base(grubMenu) {
		entries = grubEntry().FindString(text)
	} else {
		entries = extlinuxEntry().FindString(text)
	}
	for _, m := range loadLine().FindAllStringSubmatch(entries, -1) {
		file := filepath.Join(u.Root, "boot", filepath.Base(m[1]))
		if esp != "" {
			file = filepath.Join(esp, m[1])
		}
		if releasePattern().MatchString(m[1]) && !exists(file) {
			return fmt.Errorf("the kernel hooks of the boot disk did not create %s", m[1])
		}
	}
	return replaceMenu(path, text)
}

// replaceMenu replaces a file that the boot loader reads. A loader does not replay the journal, so fsync(2) is not
// enough: syncfs(2) writes the new inode to its place before a name refers to it, and then the directory.
func replaceMenu(path, text string) error {
	dir := filepath.Dir(path)
	if err := whole.Create(path, 0o600, func(f *os.File) error {
		if _, err := f.WriteString(text); err != nil {
			return err
		}
		return syncFS(dir)
	}); err != nil {
		return err
	}
	return syncFS(dir)
}

// writePrevious writes the systemd-boot entry of the fallback, or removes it.
func (u *update) writePrevious(path, entry, fallback string) error {
	if fallback == "" {
		return os.RemoveAll(path)
	}
	entry = strings.Replace(retarget(entry, fallback), "title ssi\n", "title ssi, previous kernel\n", 1)
	if old, _ := os.ReadFile(path); string(old) == entry {
		return nil
	}
	return u.writeEntries(path, entry)
}

// tried returns the kernel that GRUB has tried, or "".
func (u *update) tried() string { return grubVariables(u.Root)[trialVariable] }

func (u *update) forgetTrial(ctx context.Context) error {
	err := u.run(ctx, "/usr/bin/grub-editenv", grubEnv, "unset", trialVariable)
	return errors.Join(err, syncFS(filepath.Join(u.Root, "boot/grub")))
}

func grubEntry() *regexp.Regexp { return regexp.MustCompile(`(?ms)^menuentry 'ssi' .*?^\s*}\n`) }
func extlinuxEntry() *regexp.Regexp {
	return regexp.MustCompile(`(?m)^label ssi\n(?:[ \t].*\n)*`)
}

// loadLine matches a line that loads a kernel or an initramfs, and its first argument.
func loadLine() *regexp.Regexp {
	return regexp.MustCompile(`(?mi)^[ \t]*(?:linux|kernel|initrd)(?:efi)?[ \t]+(\S+).*\n`)
}

// releasePattern matches the release in /boot/vmlinuz-RELEASE and in /MACHINE/RELEASE/linux.
func releasePattern() *regexp.Regexp { return regexp.MustCompile(`[-/]([0-9]+\.[0-9]+[^/\s]*)`) }

// retarget makes an entry start another release.
func retarget(entry, release string) string {
	for _, line := range loadLine().FindAllStringSubmatch(entry, -1) {
		if m := releasePattern().FindStringSubmatch(line[1]); m != nil {
			return strings.ReplaceAll(entry, m[1], release)
		}
	}
	return entry
}

// strip removes what an earlier edit has added.
func strip(menu string) string {
	return regexp.MustCompile(`(?s)`+begin+`.*?`+end).ReplaceAllString(menu, "")
}

// editGrub makes the entry "ssi" of a grub.cfg offer c, and adds an entry for the fallback. During a trial the entry
// starts c.next only if it has not been tried and can be loaded. A panic then reboots into the fallback.
func editGrub(menu string, c choice) string {
	menu = strip(menu)
	old := grubEntry().FindString(menu)
	entry := retarget(old, c.next)
	loads := loadLine().FindAllString(entry, -1)
	if len(loads) == 0 {
		return menu
	}
	if c.trial {
		try := "boot\n"
		for i, load := range slices.Backward(loads) {
			words := strings.Fields(load)
			if i == 0 {
				words[1] += " panic=10" // a later one has precedence
			}
			try = "if " + strings.Join(words, " ") + "; then\n" + try + "fi\n"
		}
		try = fmt.Sprintf("if [ \"$%[1]s\" != '%[2]s' ]; then\nset %[1]s='%[2]s'\nsave_env %[1]s\n"+
			"echo 'Trying Linux %[2]s ...'\n%[3]sfi\n", trialVariable, c.next, try)
		entry = retarget(old, c.fallback)
		at := regexp.MustCompile(`(?m)^(?:[ \t]*echo\s.*\n)?[ \t]*linux`).FindStringIndex(entry)[0]
		entry = entry[:at] + begin + try + end + entry[at:]
	}
	if c.fallback != "" {
		_, body, _ := strings.Cut(retarget(old, c.fallback), "\n")
		entry += begin + "menuentry 'ssi, previous kernel' $menuentry_id_option 'ssi-previous' {\n" + body + end
	}
	return strings.Replace(menu, old, entry, 1)
}

// editExtlinux makes the label "ssi" of an extlinux.conf start c.next, and adds a label for the fallback.
func editExtlinux(menu string, c choice) string {
	menu = strip(menu)
	old := extlinuxEntry().FindString(menu)
	entry := retarget(old, c.next)
	if previous := retarget(old, c.fallback); c.fallback != "" && previous != entry {
		entry += begin + strings.ReplaceAll(previous, "label ssi\n", "label ssi-previous\n") + end
	}
	return strings.Replace(menu, old, entry, 1)
}
