package bootdisk

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

// Entry is what a boot loader starts. Initrd may be "".
type Entry struct {
	Kernel, Initrd, Cmdline string
}

// NextBoot returns what the menu entry "ssi" of the disk at root would start. It fails if only the boot loader can
// tell, as for an entry with variables.
func NextBoot(root string) (Entry, error) {
	var found []string
	var entry Entry
	for _, name := range menuFiles() {
		text, err := os.ReadFile(filepath.Join(root, name))
		if os.IsNotExist(err) {
			continue
		} else if err != nil {
			return Entry{}, err
		}
		e, err := readEntry(root, name, string(text))
		if err != nil {
			return Entry{}, fmt.Errorf("%s: %w", name, err)
		} else if e.Kernel != "" {
			found, entry = append(found, name), e
		}
	}
	switch len(found) {
	case 0:
		return Entry{}, errors.New(`no boot menu has an entry "ssi"`)
	case 1:
		return entry, nil
	}
	return Entry{}, fmt.Errorf(`several boot menus have an entry "ssi": %s`, strings.Join(found, ", "))
}

// readEntry returns ssi's entry in a menu, or the zero Entry if there is none.
func readEntry(root, name, text string) (e Entry, err error) {
	esp, systemdBoot := strings.CutSuffix(name, systemdBootEntry)
	switch name {
	case grubMenu:
		text, err = grubCommands(grubEntry().FindString(text), grubVariables(root))
	case extlinux:
		text = extlinuxEntry().FindString(text)
	}
	if err == nil && text != "" {
		e, err = parseEntry(text)
	}
	// The paths of GRUB and extlinux depend on their view of the disks.
	for _, path := range []*string{&e.Kernel, &e.Initrd} {
		if systemdBoot && *path != "" {
			*path = filepath.Join(root, esp, *path)
		} else if *path != "" {
			*path = filepath.Join(root, "boot", filepath.Base(*path))
		}
	}
	return e, err
}

// grubCommands returns the commands by which an entry would load its files, given GRUB's environment block.
func grubCommands(entry string, variables map[string]string) (string, error) {
	if entry != "" && variables["next_entry"] != "" {
		return "", errors.New("grub-reboot has selected the next entry")
	}
	commands := strings.Join(loadLine().FindAllString(strip(entry), -1), "")
	trial := regexp.MustCompile(`(?m)^set ` + trialVariable + `='(.*)'$`).FindStringSubmatch(entry)
	if trial != nil && trial[1] != variables[trialVariable] {
		commands = ""
		for _, m := range regexp.MustCompile(`(?m)^if ((?:linux|initrd).*); then$`).FindAllStringSubmatch(entry, -1) {
			commands += m[1] + "\n"
		}
	}
	if strings.ContainsAny(commands, `$'"\;#{}&|<>`) {
		return "", errors.New("the entry has variables or quotes")
	}
	return commands, nil
}

// parseEntry reads the keywords that the three kinds of menu use for a kernel, its initramfs and its parameters.
func parseEntry(text string) (Entry, error) {
	var kernels, initrds, params []string
	for line := range strings.Lines(text) {
		words := strings.Fields(line)
		if len(words) < 2 {
			continue
		}
		switch key := strings.TrimSuffix(strings.ToLower(words[0]), "efi"); key {
		case "linux", "kernel":
			kernels, params = append(kernels, words[1]), append(params, words[2:]...)
		case "initrd":
			initrds = append(initrds, words[1:]...)
		case "options", "append":
			params = append(params, words[1:]...)
		case "devicetree", "fdt", "fdtdir", "sysappend", "ipappend":
			return Entry{}, fmt.Errorf("the entry uses %s", key)
		}
	}
	params = slices.DeleteFunc(params, func(word string) bool {
		file, ok := strings.CutPrefix(word, "initrd=")
		if ok {
			initrds = append(initrds, file)
		}
		return ok
	})
	initrd := strings.Join(initrds, ",")
	if len(kernels) != 1 || strings.Contains(initrd, ",") || len(params) == 0 {
		return Entry{}, errors.New("the entry does not have one kernel with parameters, and at most one initramfs")
	}
	return Entry{kernels[0], initrd, strings.Join(params, " ")}, nil
}

// grubVariables returns GRUB's environment block.
func grubVariables(root string) map[string]string {
	b, _ := os.ReadFile(filepath.Join(root, grubEnv)) // without it nothing is recorded
	variables := map[string]string{}
	for line := range strings.SplitSeq(string(b), "\n") {
		if name, value, ok := strings.Cut(line, "="); ok {
			variables[name] = value
		}
	}
	return variables
}
