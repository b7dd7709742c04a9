package applet

import (
	"fmt"
	"os/user"
	"strconv"
	"strings"

	"ssi/internal/api"
	"ssi/internal/id"
)

// psOptions is a command line of ps, understood.
type psOptions struct {
	node    string
	timeout int // milliseconds
	json    bool
	help    bool

	// Selection. Any of wanted selects; without one the forms below do.
	wanted   []func(*api.Process) bool
	pids     []id.PID // of -p; the only selection if onlyPIDs
	onlyPIDs bool
	all      bool // -e
	onTTY    bool // -a: with a terminal, no session leader
	noLeader bool // -d
	bsdA     bool // a: of all users
	bsdX     bool // x: without a terminal too
	bsd      bool // some option was written the BSD way
	running  bool
	negate   bool

	// Form.
	columns                    []psColumn // of -o
	full, extra, long, y, jobs bool       // -f -F -l -y -j
	bsdUser, bsdLong, bsdJobs  bool       // u l j
	forest, numeric            bool
	noHeaders                  bool
	wide                       int // how often w
	lineWidth                  int // --cols; 0: that of the terminal
	sort                       []psSort
	login                      bool
	table                      []psColumn
	options                    []psOption
	lookupUser, lookupGroup    func(string) (uint32, error)
	callerTTY                  func() uint32
}

type psSort struct {
	column  psColumn
	reverse bool
}

func newPSOptions() *psOptions {
	o := &psOptions{table: psColumns(), lookupUser: lookupUser, lookupGroup: lookupGroup, callerTTY: callerTTY}
	o.options = o.known()
	return o
}

// psOption is an option in all of its forms: -e the UNIX way, e the BSD way, --pid the GNU way.
type psOption struct {
	names string             // separated by blanks
	flag  *bool              // to set, of an option without a value
	value func(string) error // takes the value
}

func (o *psOptions) known() []psOption {
	session := func(v string) error {
		return o.selectNumbers("session", v, func(p *api.Process) id.PID { return p.SID })
	}
	users := func(of func(*api.Process) uint32) func(string) error {
		return func(v string) error { return o.selectIDs("user", v, o.lookupUser, of) }
	}
	groups := func(of func(*api.Process) uint32) func(string) error {
		return func(v string) error { return o.selectIDs("group", v, o.lookupGroup, of) }
	}
	effective := groups(func(p *api.Process) uint32 { return p.EGID })
	return []psOption{
		{names: "-e -A", flag: &o.all},
		{names: "-a", flag: &o.onTTY},
		{names: "-d", flag: &o.noLeader},
		{names: "a", flag: &o.bsdA},
		{names: "x", flag: &o.bsdX},
		{names: "r", flag: &o.running},
		{names: "-N --deselect", flag: &o.negate},
		{names: "-p -q p --pid --quick-pid", value: o.selectPIDs},
		{names: "--ppid", value: func(v string) error {
			return o.selectNumbers("process", v, func(p *api.Process) id.PID { return p.PPID })
		}},
		{names: "-C", value: o.selectComm},
		{names: "-u U --user", value: users(func(p *api.Process) uint32 { return p.EUID })},
		{names: "-U --User", value: users(func(p *api.Process) uint32 { return p.UID })},
		{names: "-G --Group", value: groups(func(p *api.Process) uint32 { return p.GID })},
		{names: "--group", value: effective},
		{names: "-g", value: func(v string) error {
			if strings.Trim(v, "0123456789, ") == "" {
				return session(v)
			}
			return effective(v)
		}},
		{names: "-s --sid", value: session},
		{names: "-t --tty", value: o.selectTTYs},

		{names: "-f", flag: &o.full},
		{names: "-F", flag: &o.extra},
		{names: "-l", flag: &o.long},
		{names: "-y", flag: &o.y},
		{names: "-j", flag: &o.jobs},
		{names: "u", flag: &o.bsdUser},
		{names: "l", flag: &o.bsdLong},
		{names: "j", flag: &o.bsdJobs},
		{names: "-o o O --format", value: o.addColumns},
		{names: "k --sort", value: o.addSort},
		{names: "-H f --forest", flag: &o.forest},
		{names: "n", flag: &o.numeric},
		{names: "h --no-headers --no-heading --noheaders --noheading --no-header", flag: &o.noHeaders},
		{names: "-c c --headers --header", flag: new(bool)}, // as it is anyway
		{names: "--cols --columns --width", value: func(v string) (err error) {
			if o.lineWidth, err = strconv.Atoi(v); err != nil || o.lineWidth < 1 {
				return fmt.Errorf("error: %q is not a number of columns", v)
			}
			return nil
		}},
		{names: "--json", flag: &o.json},
		{names: "--help", flag: &o.help},
		{names: "--node", value: func(v string) error {
			if o.node = v; v == "" {
				return fmt.Errorf("error: --node needs the number or name of a node")
			}
			return nil
		}},
		{names: "--timeout", value: func(v string) (err error) {
			o.timeout, err = parseMillis(v)
			return err
		}},
	}
}

// option finds an option by one of its names; the error says what else there is.
func (o *psOptions) option(name string) (psOption, error) {
	for _, p := range o.options {
		if hasName(p.names, name) {
			return p, nil
		}
	}
	instead := "`ps --help` lists what is supported"
	switch name {
	case "-L", "-T", "-m", "H", "m":
		instead = "threads are not listed across nodes; use `onnode NODE ps " + name + "`"
	case "e", "E":
		instead = "the environment of processes is not sent across nodes; use `onnode NODE ps e`"
	case "-V":
		instead = "use `ssi version`"
	}
	return psOption{}, fmt.Errorf("error: unsupported option %s; %s", name, instead)
}

// parse reads the arguments as procps does: with a dash the UNIX way, with two
// the GNU way, without one the BSD way.
func (o *psOptions) parse(args []string) error {
	for len(args) > 0 {
		arg := args[0]
		rest := args[1:]
		var err error
		switch {
		case strings.HasPrefix(arg, "--") && len(arg) > 2:
			rest, err = o.parseLong(arg, rest)
		case strings.HasPrefix(arg, "-au") && strings.Trim(arg[3:], "xwfHh") == "" && strings.Contains(arg, "x"):
			rest, err = o.parseLetters("", arg[1:], rest) // what people mean by -aux
		case strings.HasPrefix(arg, "-") && len(arg) > 1:
			rest, err = o.parseLetters("-", arg[1:], rest)
		case arg != "" && arg[0] >= '0' && arg[0] <= '9':
			err = o.selectPIDs(arg)
		case arg == "" || arg == "-":
			err = fmt.Errorf("error: improper list: %q", arg)
		default:
			rest, err = o.parseLetters("", arg, rest)
		}
		if err != nil {
			return err
		}
		args = rest
	}
	o.full = o.full || o.extra
	forms := 0
	for _, on := range []bool{o.full || o.long, o.jobs, o.bsdUser, o.bsdLong, o.bsdJobs, len(o.columns) > 0} {
		if on {
			forms++
		}
	}
	if forms > 1 && (forms != 2 || len(o.columns) == 0 || !o.full) { // -fo adds nothing and is common
		return fmt.Errorf("error: conflicting format options")
	}
	if o.y && !o.long {
		return fmt.Errorf("error: the option -y requires -l")
	}
	return nil
}

// parseLetters reads options of one letter each, the last of which may have a value: the rest of
// the word, or the next word.
func (o *psOptions) parseLetters(dash, letters string, rest []string) ([]string, error) {
	o.bsd = o.bsd || dash == ""
	for i := range len(letters) {
		name, attached := dash+letters[i:i+1], letters[i+1:]
		switch name {
		case "-w", "w":
			o.wide++
			continue
		case "T":
			attached = ""
			fallthrough
		case "t": // the only value that may be missing
			return rest, o.selectTTYs(attached)
		}
		p, err := o.option(name)
		switch {
		case err != nil:
			return nil, err
		case p.flag != nil:
			*p.flag = true
		case attached != "":
			return rest, p.value(attached)
		case len(rest) == 0:
			return nil, fmt.Errorf("error: a value is missing after %s", name)
		default:
			return rest[1:], p.value(rest[0])
		}
	}
	return rest, nil
}

func (o *psOptions) parseLong(word string, rest []string) ([]string, error) {
	name, v, attached := strings.Cut(word, "=")
	p, err := o.option(name)
	switch {
	case err != nil:
		return nil, err
	case p.flag != nil && attached:
		return nil, fmt.Errorf("error: the option %s takes no value", name)
	case p.flag != nil:
		*p.flag = true
		return rest, nil
	case attached:
		return rest, p.value(v)
	case len(rest) == 0:
		return nil, fmt.Errorf("error: the option %s needs a value", name)
	}
	return rest[1:], p.value(rest[0])
}

// hasName reports whether a list with blanks has the name.
func hasName(names, name string) bool {
	for n := range strings.FieldsSeq(names) {
		if n == name {
			return true
		}
	}
	return false
}

// column finds a column by name.
func (o *psOptions) column(name string) (psColumn, bool) {
	for _, c := range o.table {
		if hasName(c.names, name) {
			return c, true
		}
	}
	return psColumn{}, false
}

// addColumns reads NAME[:WIDTH][=HEADER],….
func (o *psOptions) addColumns(v string) error {
	words := splitList(v)
	if len(words) == 0 {
		return fmt.Errorf("error: the list of columns is empty")
	}
	for _, w := range words {
		name, head, hasHead := strings.Cut(w, "=")
		name, width, hasWidth := strings.Cut(name, ":")
		c, ok := o.column(name)
		if !ok {
			return fmt.Errorf("error: unknown user-defined format specifier %q; `ps --help` lists them", name)
		}
		o.login = o.login || name == "luid"
		if hasWidth {
			n, err := strconv.Atoi(width)
			if err != nil || n < 1 || n > 4096 {
				return fmt.Errorf("error: %q is not a width (1 to 4096)", width)
			}
			c.width = n
		}
		if hasHead {
			c.head = head
			if !hasWidth {
				c.width = max(c.width, len(head))
			}
		}
		o.columns = append(o.columns, c)
	}
	return nil
}

// addSort reads [+|-]NAME,….
func (o *psOptions) addSort(v string) error {
	for _, w := range splitList(v) {
		name := strings.TrimLeft(w, "+-")
		c, ok := o.column(name)
		if !ok {
			return fmt.Errorf("error: unknown sort specifier %q; use a column name, as for -o", name)
		}
		o.login = o.login || name == "luid"
		o.sort = append(o.sort, psSort{column: c, reverse: strings.HasPrefix(w, "-")})
	}
	return nil
}

func (o *psOptions) selectPIDs(v string) error {
	pids, err := parsePIDs(v)
	if err != nil {
		return fmt.Errorf("error: %w", err)
	}
	o.onlyPIDs = len(o.wanted) == 0
	o.pids = append(o.pids, pids...)
	if len(o.pids) > api.MaxPIDs {
		return fmt.Errorf("error: more than %d processes named", api.MaxPIDs)
	}
	return nil
}

func parsePIDs(v string) ([]id.PID, error) {
	var out []id.PID
	for _, w := range splitList(v) {
		n, err := strconv.ParseInt(w, 10, 32)
		if err != nil || n < 1 {
			return nil, fmt.Errorf("%q is not a process ID", w)
		}
		out = append(out, id.PID(n))
	}
	if len(out) == 0 {
		return nil, fmt.Errorf("the list of process IDs is empty")
	}
	return out, nil
}

func (o *psOptions) want(f func(*api.Process) bool) {
	o.onlyPIDs = false
	o.wanted = append(o.wanted, f)
}

func (o *psOptions) selectNumbers(what, v string, of func(*api.Process) id.PID) error {
	pids, err := parsePIDs(v)
	if err != nil {
		return fmt.Errorf("error: %s: %w", what, err)
	}
	for _, want := range pids {
		o.want(func(p *api.Process) bool { return of(p) == want })
	}
	return nil
}

func (o *psOptions) selectComm(v string) error {
	for _, name := range splitList(v) {
		o.want(func(p *api.Process) bool { return p.Comm == name || len(name) > 15 && p.Comm == name[:15] })
	}
	return nil
}

func (o *psOptions) selectIDs(what, v string, lookup func(string) (uint32, error),
	of func(*api.Process) uint32) error {
	for _, w := range splitList(v) {
		want, err := lookup(w)
		if err != nil {
			return fmt.Errorf("error: %s name does not exist: %q", what, w)
		}
		o.want(func(p *api.Process) bool { return of(p) == want })
	}
	return nil
}

// selectTTYs selects by names ("pts/3", "tty1", "1", "/dev/pts/3"); "-" is no
// terminal, and an empty list is the caller's.
func (o *psOptions) selectTTYs(v string) error {
	if v == "" {
		nr := o.callerTTY()
		o.want(func(p *api.Process) bool { return nr != 0 && p.TTYNr == nr })
		return nil
	}
	for _, w := range splitList(v) {
		name := strings.TrimPrefix(w, "/dev/")
		o.want(func(p *api.Process) bool {
			if name == "-" || name == "?" {
				return p.TTYNr == 0
			}
			return p.TTY == name || p.TTY == "tty"+name || p.TTY == "pts/"+name
		})
	}
	return nil
}

func lookupUser(name string) (uint32, error) {
	if u, err := user.Lookup(name); err == nil {
		name = u.Uid
	}
	v, err := strconv.ParseUint(name, 10, 32)
	return uint32(v), err
}

func lookupGroup(name string) (uint32, error) {
	if g, err := user.LookupGroup(name); err == nil {
		name = g.Gid
	}
	v, err := strconv.ParseUint(name, 10, 32)
	return uint32(v), err
}
