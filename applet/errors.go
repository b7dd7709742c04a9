package applet

import (
	"errors"
	"fmt"
	"strings"

	"github.com/spf13/cobra"

	"ssi/internal/errno"
)

// The exit statuses that all commands share.
const (
	StatusOK      = 0
	StatusFailure = 1
	StatusUsage   = 2
)

// UsageError is a command line that makes no sense: exit status 2.
type UsageError struct{ Text string }

func (e *UsageError) Error() string { return e.Text }

// Usagef makes a UsageError.
func Usagef(format string, args ...any) error {
	return &UsageError{Text: fmt.Sprintf(format, args...)}
}

// StatusError ends the command with a status, without a message: the command
// has said what there was to say, or its answer is the status.
type StatusError int

func (e StatusError) Error() string { return fmt.Sprintf("exit status %d", int(e)) }

// MultilineError is an error whose lines are printed as they are, such as a list or text to paste.
type MultilineError struct{ Err error }

func (e *MultilineError) Error() string { return e.Err.Error() }
func (e *MultilineError) Unwrap() error { return e.Err }

// failed is an error with a status of its own.
type failed struct {
	status int
	err    error
}

func (e *failed) Error() string { return e.err.Error() }
func (e *failed) Unwrap() error { return e.err }

// statusOf is the exit status for an error, and whether it needs a message.
func statusOf(err error) (status int, silent bool) {
	if err == nil {
		return StatusOK, true
	}
	if s, ok := errors.AsType[StatusError](err); ok {
		return int(s), true
	}
	if f, ok := errors.AsType[*failed](err); ok {
		return f.status, false
	}
	if _, ok := errors.AsType[*UsageError](err); ok {
		return StatusUsage, false
	}
	return StatusFailure, false
}

// message is what a user reads of an error, in one line. What an errno.Error
// was about to do (Op) is left out: the command's name says it.
func message(err error) string {
	if lines, ok := errors.AsType[*MultilineError](err); ok {
		return strings.TrimSpace(lines.Error())
	}
	if f, ok := errors.AsType[*failed](err); ok {
		err = f.err
	}
	if e, ok := errors.AsType[*errno.Error](err); ok && e.Error() == err.Error() { // else its wrapper has more to say
		short := *e
		short.Op = ""
		err = &short
	}
	return strings.ReplaceAll(strings.TrimSpace(err.Error()), "\n", "; ")
}

// Args is a validator of the number of arguments: at least least, at most most
// (-1: any number).
func Args(least, most int) cobra.PositionalArgs {
	return func(cmd *cobra.Command, args []string) error {
		switch {
		case most == 0 && len(args) > 0 && cmd.HasSubCommands():
			return Usagef("unknown command %q%s", args[0], meant(cmd, args[0]))
		case most >= 0 && len(args) > most:
			return Usagef("unexpected argument %q; usage: %s", args[most], cmd.UseLine())
		case len(args) < least:
			return Usagef("arguments are missing; usage: %s", cmd.UseLine())
		}
		return nil
	}
}

// NeedSubcommand is the validator of a command that does nothing by itself.
func NeedSubcommand(cmd *cobra.Command, args []string) error {
	if len(args) > 0 {
		return Usagef("unknown command %q%s", args[0], meant(cmd, args[0]))
	}
	return Usagef("a command is missing: one of %s", strings.Join(subNames(cmd), ", "))
}

func subNames(cmd *cobra.Command) []string {
	var names []string
	for _, sub := range visible(cmd) {
		names = append(names, sub.Name())
	}
	return names
}

// exclusive adds to the check of the arguments that at most one of the flags is
// given.
func exclusive(cmd *cobra.Command, flags ...string) {
	check := cmd.Args
	if check == nil {
		check = Args(0, 0)
	}
	cmd.Args = func(cmd *cobra.Command, args []string) error {
		given := ""
		for _, name := range flags {
			if !cmd.Flags().Changed(name) {
				continue
			}
			if given != "" {
				return Usagef("--%s and --%s cannot be used together", given, name)
			}
			given = name
		}
		return check(cmd, args)
	}
}
