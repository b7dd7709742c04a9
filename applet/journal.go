package applet

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/spf13/cobra"

	"ssi/internal/id"
)

const (
	maxJournalLine = 1 << 20 // bytes of one entry as JSON; journalctl leaves out what is long
	journalAhead   = 64      // entries that are read of a node before their turn
	followPause    = 200 * time.Millisecond
)

// journalFlags are those of journalctl(1) that are handed on to it.
type journalFlags struct {
	strings map[string]*[]string
	bools   map[string]*bool
	lines   int
	follow  bool
	node    string // the only node to show, if set
}

func (o *journalFlags) flags(cmd *cobra.Command) {
	f := cmd.Flags()
	o.strings, o.bools = map[string]*[]string{}, map[string]*bool{}
	for _, s := range [][3]string{{"unit", "u", "show only entries of `UNIT`"},
		{"identifier", "t", "show only entries with the syslog identifier `NAME`"},
		{"priority", "p", "show only entries of `LEVEL` or higher: err, warning, info"},
		{"grep", "g", "show only entries that match `PATTERN`"},
		{"since", "S", "not before this `TIME`: yesterday, -1h, \"2026-12-24 10:00\""},
		{"until", "U", "not after this `TIME`"}} {
		o.strings[s[0]] = f.StringArrayP(s[0], s[1], nil, s[2])
	}
	for _, b := range [][3]string{{"boot", "b", "show only entries from each machine's current boot"},
		{"dmesg", "k", "show only kernel messages"}} {
		o.bools[b[0]] = f.BoolP(b[0], b[1], false, b[2])
	}
	f.IntVarP(&o.lines, "lines", "n", 0, "show only the last `N` entries (per node with -f)")
	f.BoolVarP(&o.follow, "follow", "f", false, "keep printing new entries")
	f.Bool("json", false, "print each entry as journalctl -o json does")
}

// argv is the command for one node.
func (o *journalFlags) argv(cmd *cobra.Command, matches []string) []string {
	argv := []string{"journalctl", "--no-pager", "--quiet", "--output=json"}
	for name, values := range o.strings {
		for _, v := range *values {
			argv = append(argv, "--"+name+"="+v)
		}
	}
	for name, set := range o.bools {
		if *set {
			argv = append(argv, "--"+name)
		}
	}
	if cmd.Flags().Changed("lines") {
		argv = append(argv, "--lines="+strconv.Itoa(o.lines))
	}
	if o.follow {
		argv = append(argv, "--follow")
	}
	slices.Sort(argv[1:])
	return append(argv, matches...)
}

func newJournal(env *Env) *cobra.Command {
	var o journalFlags
	cmd := &cobra.Command{
		Use: "journal [OPTION…] [FIELD=VALUE…]",
		Long: `journal merges the journals of all nodes in time order. Each line names its node.
The options are passed to journalctl, which runs on every node with the user's
permissions. The journal of a node that is not UP is read from the shared root; if
it is not there, a message says that the node is omitted.`,
		Example: `  ssi journal -u redis-server -S yesterday
  ssi journal -f -p warning
  ssi journal -n 20 _UID=1000`,
		Args: Args(0, -1),
		RunE: func(cmd *cobra.Command, matches []string) error {
			if i := slices.IndexFunc(matches, func(m string) bool { return !strings.Contains(m, "=") }); i >= 0 {
				return Usagef("%q: must be FIELD=VALUE; use -u to select a service", matches[i])
			}
			if o.lines < 0 {
				return Usagef("-n %d: the number of entries must not be negative", o.lines)
			}
			asJSON, err := cmd.Flags().GetBool("json")
			if err != nil {
				return err
			}
			return o.run(cmd.Context(), env, o.argv(cmd, matches), cmd.Flags().Changed("lines"), asJSON)
		},
	}
	o.flags(cmd)
	cmd.Flags().StringVar(&o.node, "node", "", "show only entries of `NODE`")
	return Manual(cmd, exitFan, "ssi-service(1)", "onall(1)")
}

// run has every node send its entries and prints them.
func (o *journalFlags) run(ctx context.Context, env *Env, argv []string, last, asJSON bool) error {
	nodes, reader, err := o.sources(ctx, env)
	if err != nil {
		return err
	}
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	lines := make([]chan entry, len(nodes))
	for i := range nodes {
		lines[i] = make(chan entry, journalAhead)
	}
	var wg sync.WaitGroup
	var ends []end
	stderr, watched := &notingWriter{Writer: env.Stderr}, *env
	watched.Stderr = stderr
	wg.Go(func() {
		command := func(i int) (id.Node, []string) { return journalCommand(nodes[i], reader, argv) }
		ends = runEach(ctx, &watched, "journal", nodes, command, func(i int) io.WriteCloser {
			return &entryWriter{ctx: ctx, node: nodes[i].Name, to: lines[i]}
		})
	})
	show := func(e entry) error {
		_, err := io.WriteString(env.Stdout, e.show(asJSON))
		if err != nil { // nobody reads on
			stop()
		}
		return err
	}
	switch {
	case o.follow:
		err = follow(lines, show)
	case last && len(*o.strings["grep"]) > 0:
		ordered := make([]chan entry, len(lines))
		for i := range lines {
			ordered[i] = oldestFirst(lines[i])
		}
		err = lastOf(o.lines, ordered, show)
	case last:
		err = lastOf(o.lines, lines, show)
	default:
		err = merge(lines, show)
	}
	wg.Wait()
	if err != nil {
		return err
	}
	if len(*o.strings["grep"]) > 0 && !stderr.used.Load() { // journalctl exits silently with 1 if nothing matches
		unmatched := func(e end) bool { return e.status == 1 && e.err == nil }
		if !slices.ContainsFunc(ends, func(e end) bool { return !unmatched(e) }) {
			return StatusError(1)
		}
		for i := range ends {
			if unmatched(ends[i]) {
				ends[i].status = 0
			}
		}
	}
	return reportEnds(env, "journal", ends)
}

// A notingWriter remembers whether anything was written to it.
type notingWriter struct {
	io.Writer
	used atomic.Bool
}

func (w *notingWriter) Write(p []byte) (int, error) {
	w.used.Store(true)
	return w.Writer.Write(p)
}

// oldestFirst reads all entries of a node, and returns them in a closed channel. With both --grep and --lines, some
// versions of journalctl print the newest first.
func oldestFirst(node chan entry) chan entry {
	var all []entry
	for e := range node {
		all = append(all, e)
	}
	if len(all) > 1 && all[0].at.After(all[len(all)-1].at) {
		slices.Reverse(all)
	}
	ordered := make(chan entry, len(all))
	for _, e := range all {
		ordered <- e
	}
	close(ordered)
	return ordered
}

// merge gives out the entries of several nodes in the order of time. Those of one node come in that order.
func merge(nodes []chan entry, show func(entry) error) error {
	type head struct {
		entry
		from chan entry
	}
	var heads []head
	for _, c := range nodes {
		if e, ok := <-c; ok {
			heads = append(heads, head{e, c})
		}
	}
	for len(heads) > 0 {
		first := 0
		for i := range heads {
			if heads[i].at.Before(heads[first].at) {
				first = i
			}
		}
		if err := show(heads[first].entry); err != nil {
			return err
		}
		if e, ok := <-heads[first].from; ok {
			heads[first].entry = e
		} else {
			heads = slices.Delete(heads, first, first+1)
		}
	}
	return nil
}

// lastOf gives out the last n of all.
func lastOf(n int, nodes []chan entry, show func(entry) error) error {
	var last []entry
	err := merge(nodes, func(e entry) error {
		if last = append(last, e); len(last) > n {
			last = last[1:]
		}
		return nil
	})
	for _, e := range last {
		if err == nil {
			err = show(e)
		}
	}
	return err
}

// follow gives out entries as they come. Those that come together are put in order.
func follow(nodes []chan entry, show func(entry) error) error {
	all := make(chan entry)
	var wg sync.WaitGroup
	for _, c := range nodes {
		wg.Go(func() {
			for e := range c {
				all <- e
			}
		})
	}
	go func() { wg.Wait(); close(all) }()
	var failed error
	for first := range all {
		together := []entry{first}
		for pause := time.After(followPause); pause != nil; {
			select {
			case e, ok := <-all:
				if ok {
					together = append(together, e)
				}
				if !ok || len(together) >= journalAhead*len(nodes) {
					pause = nil
				}
			case <-pause:
				pause = nil
			}
		}
		slices.SortStableFunc(together, func(a, b entry) int { return a.at.Compare(b.at) })
		for _, e := range together {
			if failed == nil {
				failed = show(e)
			}
		}
	}
	return failed
}

// entry is one of a journal.
type entry struct {
	at   time.Time
	node string // its name
	json []byte // as journalctl wrote it

	fields map[string]json.RawMessage
}

// entryWriter makes entries of the output of journalctl.
type entryWriter struct {
	ctx  context.Context
	node string // its name
	to   chan<- entry
	rest []byte // of an unfinished line
}

// Close says that no more will come.
func (w *entryWriter) Close() error {
	close(w.to)
	return nil
}

func (w *entryWriter) Write(p []byte) (int, error) {
	w.rest = append(w.rest, p...)
	for {
		line, rest, whole := bytes.Cut(w.rest, []byte("\n"))
		if !whole {
			break
		}
		e := entry{node: w.node, json: bytes.Clone(line)}
		err := json.Unmarshal(line, &e.fields)
		micros, err2 := strconv.ParseInt(e.field("__REALTIME_TIMESTAMP"), 10, 64)
		if err != nil || err2 != nil {
			return 0, fmt.Errorf("journalctl on %s printed an invalid entry: %.80q", w.node, line)
		}
		e.at = time.UnixMicro(micros)
		select {
		case w.to <- e:
		case <-w.ctx.Done():
			return 0, context.Cause(w.ctx)
		}
		w.rest = rest
	}
	if len(w.rest) > maxJournalLine {
		return 0, errors.New("an entry of the journal is too long")
	}
	return len(p), nil
}

// field is the text of the first field that there is: journalctl writes what is no text as a list of bytes.
func (e entry) field(names ...string) string {
	for _, name := range names {
		var text string
		if json.Unmarshal(e.fields[name], &text) == nil && text != "" {
			return text
		}
		var list []int
		if json.Unmarshal(e.fields[name], &list) == nil && len(list) > 0 {
			b := make([]byte, len(list))
			for i, c := range list {
				b[i] = byte(c)
			}
			return string(b)
		}
	}
	return ""
}

// show is the entry as journalctl prints it, with the name of its node in place of the host's.
func (e entry) show(asJSON bool) string {
	if asJSON {
		return string(e.json) + "\n"
	}
	who := e.field("SYSLOG_IDENTIFIER", "_COMM")
	if pid := e.field("_PID", "SYSLOG_PID"); pid != "" {
		who += "[" + pid + "]"
	}
	begin := fmt.Sprintf("%s %s %s: ", e.at.Local().Format("Jan 02 15:04:05"), e.node, printable(who))
	lines := strings.Split(strings.TrimRight(e.field("MESSAGE"), "\n"), "\n")
	for i, l := range lines {
		lines[i] = printable(strings.ReplaceAll(l, "\t", "    "))
	}
	return begin + strings.Join(lines, "\n"+strings.Repeat(" ", len(begin))) + "\n"
}
