package image

import (
	"cmp"
	"slices"
	"strconv"
	"strings"

	"ssi/internal/proc"
)

// area is an Area as /proc tells of it.
type area struct {
	*Area
	file      string // device and inode
	name      string
	written   uint64 // bytes of the pages of its own; an upper limit unless it was read from smaps
	hasPolicy bool   // of NUMA; known only to the Inspector
	unlocked  bool   // the kernel has no lock on its file; likewise
}

// inode returns the number of the mapped file's inode, or 0.
func (a area) inode() uint64 {
	_, text, _ := strings.Cut(a.file, " ")
	n, _ := strconv.ParseUint(text, 10, 64) // the kernel has written it
	return n
}

// areasOf reads maps or smaps of a process.
func areasOf(pid int, name string) ([]area, error) {
	text, err := proc.File(pid, name)
	return parseAreas(string(text)), err
}

func parseAreas(text string) (all []area) {
	for line := range strings.Lines(text) {
		key, rest, _ := strings.Cut(line, " ")
		switch key {
		case "Anonymous:", "Swap:", "Private_Hugetlb:", "Shared_Hugetlb:":
			kB, _ := strconv.ParseUint(strings.Trim(rest, " kB\n"), 10, 64) // the kernel has written it
			all[len(all)-1].written += kB << 10
		case "ProtectionKey:":
			key, _ := strconv.ParseUint(strings.TrimSpace(rest), 10, 32) // the kernel has written it
			all[len(all)-1].Key = uint32(key)
		case "VmFlags:":
			all[len(all)-1].Flags = strings.Fields(rest)
		}
		if start, end, is := strings.Cut(key, "-"); is {
			f := strings.SplitN(rest, " ", 5) // rights, offset, device, inode, name
			a := area{Area: &Area{Start: address(start), End: address(end), Offset: address(f[1])},
				file: f[2] + " " + f[3], name: strings.TrimSpace(f[4])}
			if strings.HasPrefix(a.name, "[v") {
				a.Kernels = a.name
			} else if kind, name, _ := strings.Cut(a.name, ":"); kind == "[anon" || kind == "[anon_shmem" {
				a.Name = strings.TrimSuffix(name, "]")
			}
			all = append(all, a)
		}
	}
	return slices.DeleteFunc(all, func(a area) bool { return a.name == "[vsyscall]" })
}

func address(text string) uint64 {
	v, _ := strconv.ParseUint(text, 16, 64) // the kernel has written it
	return v
}

// listAreas reads the areas of the process. It avoids smaps if it can, for which the kernel visits every page.
func (s *Snapshot) listAreas() (err error) {
	if s.areas = s.inspectAreas(); s.areas == nil {
		s.areas, err = areasOf(s.p.Task(), "smaps")
		s.counted = true
	}
	return err
}

// inspectAreas returns nil if the Inspector cannot describe all areas.
func (s *Snapshot) inspectAreas() []area {
	if s.survey.inspector == nil {
		return nil
	}
	all := parseAreas(string(s.p.Maps))
	mappings, err := s.survey.inspector.Mappings(s.p.PID)
	if err != nil || len(mappings) != len(all) {
		return nil
	}
	for i, m := range mappings {
		a, known := &all[i], false
		if a.Flags, known = m.Flags(); !known || a.Start != m.Start || a.End != m.End {
			return nil
		}
		if m.Private {
			a.written = a.size()
		}
		a.unlocked = !m.MayBeLocked
		a.hasPolicy, s.mayShareTables = m.HasPolicy, s.mayShareTables || m.MayShareTables
	}
	return all
}

// findDense returns a function that reports whether an area has nearly all of its pages. A wrong answer costs only
// time, because missing pages read as zeros. Without smaps, the function must be called for smaller areas first, with
// the bytes of the pages found so far. It then compares the rest of the process's pages with the remaining areas.
func (s *Snapshot) findDense() func(a area, found uint64) bool {
	if s.counted {
		return func(a area, _ uint64) bool { return a.size()-a.written <= a.size()/dense }
	}
	own, unvisited := (number(s.status, "RssAnon", 10)+number(s.status, "VmSwap", 10))<<10, uint64(0)
	for _, a := range s.areas {
		if a.mayBeDense() {
			unvisited += a.size()
		}
	}
	return func(a area, found uint64) bool {
		missing := max(unvisited+found, own) - own // in this area and the remaining ones together
		unvisited -= a.size()
		return a.size() >= leastDense && missing <= a.size()/dense
	}
}

func (a area) mayBeDense() bool { return a.written > 0 && !a.Staged && a.plain() && !a.has("ms") }

// inScanOrder returns the areas in the order that findDense needs.
func (s *Snapshot) inScanOrder() []area {
	key := func(a area) uint64 {
		if a.mayBeDense() {
			return a.size()
		}
		return 0
	}
	return slices.SortedStableFunc(slices.Values(s.areas), func(a, b area) int { return cmp.Compare(key(a), key(b)) })
}
