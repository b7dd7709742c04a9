package initramfs

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
)

// firmware packs the files that the modules name, by module. A driver often names several versions and needs only one.
func (t tree) firmware(dir string, names map[string][]string, r *Result) error {
	for module, files := range names {
		found := false
		for _, name := range files {
			packed, err := t.firmwareFile(dir, name)
			if err != nil {
				return fmt.Errorf("firmware: %w", err)
			} else if packed != "" {
				found, r.Firmware = true, append(r.Firmware, packed)
			}
		}
		if !found && len(files) > 0 {
			r.NoFirmware = append(r.NoFirmware, module)
		}
	}
	slices.Sort(r.Firmware)
	slices.Sort(r.NoFirmware)
	r.Firmware = slices.Compact(r.Firmware)
	return nil
}

// firmwareFile packs one file and returns its name, or "" if it is missing.
func (t tree) firmwareFile(dir, name string) (string, error) {
	if !filepath.IsLocal(name) {
		return "", nil
	}
	for _, end := range []string{"", ".xz", ".zst"} { // as the kernel looks: CONFIG_FW_LOADER_COMPRESS
		at := path.Join("lib/firmware", name+end)
		if _, has := t[at]; has {
			return name + end, nil
		}
		if err := t.copy(at, filepath.Join(dir, name+end), 0o644); !errors.Is(err, fs.ErrNotExist) {
			return name + end, err
		}
	}
	return "", nil
}

// writeMicrocode writes the archive in which the kernel looks for processor updates, if dir has any.
// It must come first and be uncompressed; see Documentation/arch/x86/microcode.rst.
func writeMicrocode(w io.Writer, dir string) error {
	t := tree{}
	patterns := map[string]string{"GenuineIntel": "intel-ucode/*", "AuthenticAMD": "amd-ucode/*.bin"}
	for vendor, pattern := range patterns {
		files, _ := filepath.Glob(filepath.Join(dir, pattern)) // the patterns are valid
		var all []byte
		for _, file := range files {
			update, err := os.ReadFile(file)
			if err != nil {
				return fmt.Errorf("microcode: %w", err)
			}
			all = append(all, update...)
		}
		if len(all) > 0 {
			if err := t.put(regular("kernel/x86/microcode/"+vendor+".bin", 0o644, bytesOf(all))); err != nil {
				return err
			}
		}
	}
	if len(t) == 0 {
		return nil
	}
	return t.archive(w)
}
