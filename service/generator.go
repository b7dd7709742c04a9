package service

import (
	"bytes"
	"cmp"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/coreos/go-systemd/v22/unit"

	"ssi/internal/api"
	"ssi/internal/whole"
)

// everyNode is services that each node runs for itself, as patterns of path.Match. Those of systemd are among them,
// and what starts before the base system is there.
const everyNode = `
dbus ssh sshd ssh@* sshd@* rsyslog syslog-ng auditd
systemd-* user@* user-runtime-dir@* udev polkit rescue emergency
prometheus-node-exporter node_exporter snmpd smartd smartmontools lm-sensors irqbalance thermald
acpid fstrim logrotate qemu-guest-agent lvmlockd lvmlocks
iscsid open-iscsi multipathd nvmf-* nvmefc-*
nftables iptables netfilter-persistent ufw fail2ban apparmor
containerd docker podman* keyboard-setup console-setup kmod-static-nodes
`

const (
	// section of a unit file is ours: systemd ignores those that begin with X-.
	section  = "X-SSI"
	maxFile  = 1 << 20 // bytes of a unit file
	maxUnits = 256     // services with a place of their own
	// maxAliases is how many links may lead from a name to its unit.
	maxAliases = 8
)

// kinds of units that have a place. What starts a service goes where that goes.
func kinds() []string { return []string{".service", ".socket", ".timer", ".path"} }

// found is what the generator tells the node daemon.
type found struct {
	Stamp  string                     `json:"stamp"` // of all unit files
	Own    bool                       `json:"own"`   // no other node has them
	Units  map[string]api.ServiceUnit `json:"units"`
	Checks map[string]Check           `json:"checks"`
	// the ports of the socket unit of each of these
	Sockets map[string][]api.PortRange `json:"sockets"`
	// units that do not run where only what belongs on every node does
	Others []string          `json:"others"`
	Alias  map[string]string `json:"alias"` // other names of units
	Wrong  []string          `json:"wrong"`

	Generated int64             `json:"generated"` // identifies the run of the generator
	Single    []string          `json:"single"`    // units that by default run on one node of a shared root
	Linked    []string          `json:"linked"`    // units that may have dependencies; see mayLink
	Follows   map[string]string `json:"follows"`   // the leader of each follower

	Groups map[string]string   `json:"groups"` // Follows, and the placed services that must share a node
	After  map[string][]string `json:"after"`  // the placed services that each one is ordered after
}

func loadFound() (f found, err error) {
	b, err := whole.Read(foundFile, maxFound)
	if err == nil {
		err = json.Unmarshal(b, &f)
	}
	return f, err
}

// Generate is a generator of systemd: see systemd.generator(7). It writes units below the directory to that keep
// services from starting where the cluster does not want them, and tells the node daemon what it found. far is for
// nodes that have the root from elsewhere: they run only what belongs on every node. own is for those whose root no
// other node has.
func Generate(root, to string, far, own bool) error {
	f, err := read(root, far)
	if err != nil {
		return err
	}
	f.Own, f.Generated = own, time.Now().UnixNano()
	f.relate(root)
	err = generateISCSI(root, to)
	for name, u := range f.Units {
		err = errors.Join(err, generateMonitorUnits(to, name, f.Checks[name]))
		if u.Place == PlaceEvery && !markedStopped(root, name) { // also on a node that has lost the others
			if strings.Contains(name, "@") { // in the place of the condition of its template
				for _, kind := range kinds() {
					err = errors.Join(err, writeDropIn(to, name+kind, ""))
				}
			}
			continue
		}
		for _, kind := range kinds() {
			text := ""
			if u.Data != "" && u.Place != PlaceEvery && kind == ".service" {
				text = fmt.Sprintf("RequiresMountsFor=%[1]s\nAssertPathIsMountPoint=%[1]s\n", u.Data)
			}
			err = errors.Join(err, condition(to, name+kind, flag(name), text))
		}
	}
	for _, name := range f.Others {
		err = errors.Join(err, condition(to, name, flag(api.ServiceOthers), ""))
	}
	b, jerr := json.Marshal(f)
	if err = errors.Join(err, jerr, os.MkdirAll(filepath.Join(root, flagDir), 0o755)); err != nil {
		return err
	}
	return whole.Write(filepath.Join(root, foundFile), 0o644, b)
}

// condition has a unit start only if the file may is there, and by text, more of its section [Unit].
func condition(to, unit, may, text string) error {
	text = "[Unit]\nConditionPathExists=" + may + "\n" + text
	if path.Ext(unit) == ".service" {
		// systemd does not look at the condition again when it restarts one that was killed
		text += "[Service]\nExecCondition=+/usr/bin/test -e " + may + "\n"
	}
	return writeDropIn(to, unit, text)
}

func writeDropIn(to, unit, text string) error {
	drop := filepath.Join(to, unit+".d")
	if err := os.MkdirAll(drop, 0o755); err != nil {
		return err
	}
	text = "# Written by ssi: `ssi service why` tells where this unit runs.\n" + text
	return os.WriteFile(filepath.Join(drop, "50-ssi-place.conf"), []byte(text), 0o644)
}

// read looks at all unit files. Of two with the same name the first counts, as in systemd.unit(5).
func read(root string, far bool) (found, error) {
	f := found{Units: map[string]api.ServiceUnit{}, Sockets: map[string][]api.PortRange{}, Alias: map[string]string{},
		Checks: map[string]Check{}, Follows: map[string]string{}, Single: []string{}}
	stamp, seen, options := sha256.New(), map[string]bool{}, map[string][]string{}
	for _, dir := range unitDirs() {
		if _, err := os.Readlink(root + "/lib"); err == nil && strings.HasPrefix(dir, "/lib/") { // to /usr/lib
			continue
		}
		err := filepath.WalkDir(filepath.Join(root, dir), func(file string, d fs.DirEntry, err error) error {
			if errors.Is(err, fs.ErrNotExist) {
				return nil
			}
			if err != nil {
				return err
			}
			info, err := d.Info()
			if err != nil {
				return nil //nolint:nilerr // removed meanwhile
			}
			name := strings.TrimPrefix(file, root+dir+"/")
			fmt.Fprintln(stamp, name, info.Size(), info.ModTime().UnixNano())
			owner, drop := strings.CutSuffix(path.Dir(name), ".d")
			if d.IsDir() || seen[name] || !drop && path.Dir(name) != "." {
				return nil
			}
			seen[name] = true
			if !drop {
				owner = name
			} else if path.Ext(name) != ".conf" {
				return nil
			}
			if kind := path.Ext(owner); kind == "" || !slices.Contains(kinds(), kind) {
				return nil
			}
			if other := aliasOf(file); !drop && other != "" {
				f.Alias[owner] = other
				return nil
			}
			if !drop && dir != unitDirs()[0] && strings.HasPrefix(name, "systemd-") {
				// most files; over NFS each takes time
				return nil
			}
			text, err := whole.Read(file, maxFile)
			if errors.Is(err, fs.ErrNotExist) { // a link to nowhere, which systemd reports
				return nil
			} else if err != nil { // a node that can read the file must get another stamp
				fmt.Fprintln(stamp, "unreadable")
				f.Wrong = append(f.Wrong, err.Error())
			}
			if bytes.Contains(text, []byte("["+section+"]")) {
				options[owner] = append(options[owner], file)
			}
			if !drop && !everywhere(owner) && !early(text) {
				f.Single = append(f.Single, owner)
			}
			if !early(text) && mayLink(text) {
				f.Linked = append(f.Linked, owner)
			}
			return nil
		})
		if err != nil {
			return f, err
		}
	}
	for _, name := range scripts(root) {
		if seen[name] {
			continue
		}
		fmt.Fprintln(stamp, name)
		if !everywhere(name) {
			f.Single = append(f.Single, name)
		}
	}
	units := map[string][]string{} // by their own names
	for owner, files := range options {
		units[f.unit(owner)] = append(units[f.unit(owner)], files...)
	}
	for _, owner := range slices.Sorted(maps.Keys(units)) {
		if Installed(root, strings.TrimSuffix(owner, path.Ext(owner))) { // else a package has left its settings
			f.place(owner, units[owner])
		}
	}
	for name := range f.Units {
		f.Sockets[name] = socketsOf(root, name)
	}
	marked := f
	f.Follows = maps.Clone(f.Follows)
	maps.DeleteFunc(f.Follows, func(_, leader string) bool { return !marked.leads(leader) })
	if far {
		f.Others = slices.DeleteFunc(slices.Clone(f.Single), f.placed)
	}
	slices.Sort(f.Others)
	f.Others = slices.Compact(f.Others)
	slices.Sort(f.Wrong)
	f.Stamp = hex.EncodeToString(stamp.Sum(nil)[:8])
	return f, nil
}

// scripts is the units that systemd-sysv-generator(8) makes of scripts of System V, where there is none of that name.
func scripts(root string) (units []string) {
	entries, _ := os.ReadDir(root + "/etc/init.d") // none: there are none
	for _, e := range entries {
		if !e.IsDir() && !strings.HasPrefix(e.Name(), ".") {
			units = append(units, strings.TrimSuffix(e.Name(), ".sh")+".service")
		}
	}
	return units
}

// owner is the service with which a unit starts and ends: api.ServiceOthers, or the one of its name.
func (f found) owner(unit string) string {
	kind := path.Ext(unit)
	if !slices.Contains(kinds(), kind) {
		return ""
	}
	name := strings.TrimSuffix(unit, kind)
	if _, placed := f.Units[name]; placed {
		return name
	}
	template, _, instance := strings.Cut(name, "@")
	if slices.Contains(f.Others, unit) || instance && slices.Contains(f.Others, template+"@"+kind) {
		return api.ServiceOthers
	}
	return name
}

// placed reports whether a unit belongs to a service with a placement.
func (f found) placed(unit string) bool {
	_, placed := f.Units[stem(unit)]
	return placed && slices.Contains(kinds(), path.Ext(unit))
}

// onEveryNode reports whether a unit belongs to a service with the placement PlaceEvery.
func (f found) onEveryNode(unit string) bool { return f.Units[stem(unit)].Place == PlaceEvery }

// single reports whether a unit or its template is in f.Single.
func (f found) single(unit string) bool {
	template, _, instance := strings.Cut(unit, "@")
	return !essential(stem(unit)) &&
		(slices.Contains(f.Single, unit) || instance && slices.Contains(f.Single, template+"@"+path.Ext(unit)))
}

func (f found) samePlaces(other found) bool {
	return maps.Equal(f.Units, other.Units) && maps.Equal(f.Follows, other.Follows)
}

// has reports whether a unit is one of a service, also of one that has just lost its place.
func (f found) has(name, unit string) bool {
	return f.owner(unit) == name || slices.Contains(f.units(name), unit)
}

// unit is the own name of a unit.
func (f found) unit(name string) string {
	for range maxAliases {
		other, ok := f.Alias[name]
		if !ok {
			break
		}
		name = other
	}
	return name
}

// aliasOf is the unit that a file in a directory of units is another name of; "" if it is a unit itself, or masks one.
func aliasOf(file string) string {
	to, err := os.Readlink(file)
	if name := path.Base(to); err == nil && name != path.Base(file) && path.Ext(name) == path.Ext(file) {
		return name
	}
	return ""
}

// place notes what files say about the place of a unit: the last one counts.
func (f *found) place(owner string, files []string) {
	name, u, check := strings.TrimSuffix(owner, path.Ext(owner)), api.ServiceUnit{}, Check{}
	leader := ""
	wrong := func(format string, args ...any) {
		f.Wrong = append(f.Wrong, fmt.Sprintf(format, args...))
	}
	slices.SortStableFunc(files, func(a, b string) int { // drop-ins after the unit, by their names
		return cmp.Or(cmp.Compare(strings.Count(a, "/"), strings.Count(b, "/")),
			strings.Compare(path.Base(a), path.Base(b)))
	})
	for _, file := range files {
		text, err := whole.Read(file, maxFile)
		if err != nil {
			continue // removed meanwhile
		}
		options, err := unit.DeserializeOptions(bytes.NewReader(text))
		if err != nil {
			wrong("%s: %v", file, err)
			continue
		}
		for _, o := range options {
			if o.Section != section {
				continue
			}
			if err := set(&u, &check, o.Name, o.Value); err != nil {
				wrong("%s: %v", file, err)
				continue
			}
			if o.Name == "Place" {
				// `ssi service place` is the way to override a unit file.
				overrides := path.Base(file) == dropIn && path.Base(u.From) == owner
				if u.From != "" && u.From != file && !overrides {
					wrong("%s and %s both place %s; the latter applies", u.From, file, owner)
				}
				u.From, leader = file, leaderIn(text)
			}
		}
	}
	_, err := ParsePlace(u.Place)
	switch {
	case err != nil && u.From == "":
		wrong("%s: [%s] has no Place=", files[0], section)
	case strings.HasSuffix(name, "@"):
		wrong("%s: a template cannot be placed; place its instances, such as %sNAME%s", u.From, name, path.Ext(owner))
	case essential(name) && u.Place != PlaceEvery:
		wrong("%s: %s must run on every node", u.From, name)
	case len(f.Units) >= maxUnits:
		wrong("%s: at most %d services can have a placement", u.From, maxUnits)
	default:
		if f.Units[name] = u; check.Target != "" {
			f.Checks[name] = check
		}
		if leader != "" {
			f.Follows[name] = leader
		}
	}
}

// set takes one line of our section.
func set(u *api.ServiceUnit, check *Check, name, value string) error {
	if known, err := check.set(name, value); known {
		return err
	}
	switch name {
	case "Place":
		if _, err := ParsePlace(value); err != nil {
			return err
		}
		u.Place = value
	case "Address":
		if _, err := parseAddress(value); err != nil {
			return err
		}
		u.Address = value
	case "Data":
		if !path.IsAbs(value) || strings.ContainsAny(value, " \t\n%\\\"'") {
			return fmt.Errorf("Data=%s: must be a mount point without spaces", value)
		}
		u.Data = value
	default:
		return fmt.Errorf("unknown key %s= in [%s]; use Place=, Address=, Data=, Check= or CheckInterval=",
			name, section)
	}
	return nil
}

// everywhere reports whether a unit is for every node by its name.
func everywhere(unit string) bool {
	name := strings.TrimSuffix(unit, path.Ext(unit))
	return slices.ContainsFunc(strings.Fields(everyNode), func(pattern string) bool {
		ok, _ := path.Match(pattern, name)
		return ok
	})
}

// perMachine reports whether a unit by default runs on every node, and is not part of systemd or of a session.
func perMachine(unit string) bool {
	name := stem(unit)
	return slices.Contains(kinds(), path.Ext(unit)) && everywhere(unit) && !essential(name) &&
		!strings.Contains(name, "@") && name != "rescue" && name != "emergency"
}

// essential reports whether a service is part of what runs the others.
func essential(name string) bool {
	return name == "dbus" || name == "ssi" || name == "ssi-orders" || strings.HasPrefix(name, "systemd-")
}

// early reports whether a unit belongs to the start of the system: it says DefaultDependencies=no.
func early(text []byte) bool {
	return bytes.Contains(bytes.ReplaceAll(text, []byte(" "), nil), []byte("\nDefaultDependencies=no"))
}
