package machine

import (
	"fmt"
	"strings"

	"ssi/internal/api"
	"ssi/internal/errno"
	"ssi/internal/id"
)

// atLine says where in a list something is wrong; the kind of the error stays.
func atLine(line int, err error) error {
	return errno.New(errno.KindOf(err), "machine", 0, "line %d: %s", line, plain(err))
}

// plain is the text of an error without what it was about.
func plain(err error) string {
	if e, ok := err.(*errno.Error); ok { //nolint:errorlint // what wraps it has more to say
		return e.Text
	}
	return err.Error()
}

// ParseList reads a list of machines, one a line:
//
//	MAC[,MAC…] [node=N] [name=NAME] [class=CLASS] [arch=ARCH] [address=IPV4] [boot=KIND] [args=…]
//
// args takes the rest of its line; # begins a comment. from is where the text is
// from, for messages. The first bad line is the error, and nothing else. A table that a
// spreadsheet has saved is read too: see findColumns. ignored lists its unknown columns
// that have data, by quoted name or by number.
func ParseList(from, text string) (specs []api.MachineSpec, ignored []string, err error) {
	l := list{from: from}
	specs, err = l.parse(text)
	return specs, l.ignored, err
}

func (l *list) parse(text string) ([]api.MachineSpec, error) {
	if len(text) > maxListing {
		return nil, invalid("%s: longer than %d bytes", l.from, maxListing)
	}
	if columns, delimiter, at := findColumns(text); columns != nil {
		return l.table(text, columns, delimiter, at)
	}
	n := 0
	for line := range strings.Lines(text) {
		n++
		line, _, _ = strings.Cut(line, "#")
		line = strings.TrimSpace(line)
		if line == "" {
			continue
		}
		spec, err := parseLine(line)
		if err == nil {
			err = new(Machine).set(changeOf(spec))
		}
		if err != nil && !strings.Contains(line, "=") && strings.ContainsAny(line, ",; \t") {
			err = fmt.Errorf("%s; a table needs a first line such as mac,name and commas, semicolons or tabs",
				plain(err))
		}
		if err := l.add(n, spec, err); err != nil {
			return nil, err
		}
	}
	return l.whole()
}

// list collects the machines of a list.
type list struct {
	from    string
	specs   []api.MachineSpec
	ignored []string
}

// add takes the machine of a line, or says what is wrong with it.
func (l *list) add(line int, spec api.MachineSpec, err error) error {
	if err == nil {
		err = new(Machine).set(changeOf(spec))
	}
	if err != nil {
		return invalid("%s: line %d: %s", l.from, line, plain(err))
	}
	if len(l.specs) == MaxList {
		return invalid("%s: line %d: more than %d machines; add the rest in a second list", l.from, line, MaxList)
	}
	spec.Line = line
	l.specs = append(l.specs, spec)
	return nil
}

func (l *list) whole() ([]api.MachineSpec, error) {
	if len(l.specs) == 0 {
		return nil, invalid("%s: no machines listed; the line format is: MAC [node=N] [name=NAME] …", l.from)
	}
	return l.specs, nil
}

func parseLine(line string) (api.MachineSpec, error) {
	first, rest, _ := strings.Cut(strings.ReplaceAll(line, "\t", " "), " ")
	spec := api.MachineSpec{MACs: strings.Split(first, ",")}
	seen := map[string]bool{}
	for rest = strings.TrimSpace(rest); rest != ""; {
		word, after, _ := strings.Cut(rest, " ")
		key, value, ok := strings.Cut(word, "=")
		if !ok || value == "" && key != "args" {
			return spec, fmt.Errorf("%.64q is not KEY=VALUE", word)
		}
		if seen[key] {
			return spec, fmt.Errorf("%s= is given twice", key)
		}
		seen[key] = true
		if key == "args" {
			value, after = strings.TrimPrefix(rest, "args="), ""
		}
		if err := setField(&spec, key, value); err != nil {
			return spec, err
		}
		rest = strings.TrimSpace(after)
	}
	return spec, nil
}

// setField gives a machine what the key of a line, or the column of a table, says.
func setField(spec *api.MachineSpec, key, value string) (err error) {
	switch key {
	case "node":
		spec.Node, err = id.ParseNode(value)
	case "name":
		spec.Name = value
	case "class":
		spec.Class = value
	case "arch":
		spec.Arch = value
	case "address":
		spec.Address = value
	case "boot":
		spec.Boot = value
	case "args":
		spec.Args = value
	default:
		err = fmt.Errorf("unknown key %.32q: use node=, name=, class=, arch=, address=, boot= or args=", key)
	}
	return err
}
