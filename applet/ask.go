package applet

import (
	"bufio"
	"errors"
	"fmt"
	"strings"
)

// onTerminal reports whether somebody can be asked.
func (e *Env) onTerminal() bool { return isTerminal(e.Stdin) }

// ask has the operator confirm something that cannot be undone; any answer but yes is
// an error.
func (e *Env) ask(question string) error {
	fmt.Fprintf(e.Stderr, "%s Type yes: ", question)
	line, err := bufio.NewReader(e.Stdin).ReadString('\n')
	if err != nil || strings.TrimSpace(line) != "yes" {
		return errors.New("nothing was changed")
	}
	return nil
}
