package early

import "path"

// commandLine is an invocation of onnode. Package applet defines what it means.
type commandLine struct {
	local, noInput, pin bool
	dir                 string
	node                *string // points into the arguments
	argv                []string
}

// parse accepts the usual command lines of onnode: those with only short options.
func parse(args []string) (c commandLine, ok bool) {
	switch {
	case len(args) > 0 && path.Base(args[0]) == "onnode":
		args = args[1:]
	case len(args) > 1 && path.Base(args[0]) == "ssi" && args[1] == "onnode":
		args = args[2:]
	default:
		return c, false
	}
	shell := false
	for ; len(args) > 1 && len(args[0]) > 1 && args[0][0] == '-'; args = args[1:] {
		if args[0] == "-C" {
			c.dir, args = args[1], args[1:]
			continue
		}
		for _, option := range args[0][1:] {
			switch option {
			case 'l':
				c.local = true
			case 'n':
				c.noInput = true
			case 'p':
				c.pin = true
			case 's':
				shell = true
			default:
				return c, false
			}
		}
	}
	if len(args) < 2 || args[0] == "" || args[0][0] == '-' || args[0][0] == '_' { // cobra has hidden commands
		return c, false
	}
	if c.node, c.argv = &args[0], args[1:]; c.argv[0] == "--" {
		c.argv = c.argv[1:]
	}
	if len(c.argv) == 0 {
		return c, false
	}
	if shell {
		line := c.argv[0]
		for _, word := range c.argv[1:] {
			line += " " + word
		}
		c.argv = []string{"/bin/sh", "-c", line}
	}
	program := path.Base(c.argv[0])
	return c, program != "systemctl" && program != "service" // main gives these another variable
}
