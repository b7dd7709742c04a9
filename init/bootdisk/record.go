package bootdisk

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"

	"ssi/internal/whole"
)

const (
	recordFile = "kernels.json"
	maxRecord  = 64 << 10
)

// Record is the state of a boot disk. Its strings are kernel releases.
type Record struct {
	// Copies has the kernels that were copied, with the sum of their source. The sum is empty while a kernel is
	// being added or removed.
	Copies map[string]string `json:"copies,omitempty"`
	// Stale is a kernel whose files are being replaced, or whose initramfs lacks new firmware.
	Stale string `json:"stale,omitempty"`
	// OldMenu is set until update-grub has seen the current kernels.
	OldMenu bool `json:"old_menu,omitempty"`
	// Good and Former are the last two kernels with which the machine became a node.
	Good   string `json:"good,omitempty"`
	Former string `json:"former,omitempty"`

	Next     string `json:"next,omitempty"`     // starts at the next boot
	Fallback string `json:"fallback,omitempty"` // the previous kernel in the menu
	Failed   string `json:"failed,omitempty"`   // was tried, and the machine did not become a node
}

// Read returns the record in a state directory, or an empty one if there is none.
func Read(stateDir string) (r Record, err error) {
	path := filepath.Join(stateDir, recordFile)
	b, err := whole.Read(path, maxRecord)
	if err == nil {
		err = json.Unmarshal(b, &r)
	}
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return Record{}, fmt.Errorf("read %s: %w", path, err)
	}
	if r.Copies == nil {
		r.Copies = map[string]string{}
	}
	return r, nil
}

// choice is what the boot menu offers.
type choice struct {
	next, fallback string
	trial          bool // next is tried once
}

// wanted returns the newest kernel of the shared root and of the disk's own packages, or "".
func (r Record) wanted(disk, shared []string) string {
	own := slices.DeleteFunc(slices.Clone(disk), func(k string) bool { _, copied := r.Copies[k]; return copied })
	if all := slices.Concat(own, shared); len(all) > 0 {
		return slices.MaxFunc(all, Compare)
	}
	return ""
}

// choose returns the menu that starts next. Only a kernel that has worked on this machine can be the fallback.
func (r Record) choose(next string, disk []string) choice {
	switch {
	case next != r.Good && slices.Contains(disk, r.Good):
		return choice{next, r.Good, true}
	case Compare(r.Former, next) < 0 && slices.Contains(disk, r.Former):
		return choice{next, r.Former, false}
	}
	return choice{next: next}
}
