package main

import (
	"fmt"
	"regexp"
	"strings"
)

// Limits of the summary of one failed test. Its full output is printed earlier.
const (
	maxContinuation = 8   // lines after the first line of a message
	maxMessages     = 20  // the first half and the last half are kept
	maxColumns      = 300 // of a line
)

// causePrefix starts the line in which package cfstest reports why it aborted a cluster. Another process writes that
// line, so go test may attribute it to any test of the package, or to none.
const causePrefix = "cfstest: "

// violationMark is in each line in which the fault test reports wrong data. That test continues for up to an hour.
const violationMark = " VIOLATION: "

// consoleMark is in the message with which a failed test logs a node's console. These messages would push the error
// itself out of the last lines of the report.
const consoleMark = ": console of node "

// summarize returns the messages of t.Error, t.Fatal and t.Log in a test's output, with their continuation lines.
func summarize(output string) string {
	start := regexp.MustCompile(`^( +)\w+\.go:\d+: `)
	var messages []string
	indent, continued := "", 0 // indent is that of continuation lines, or empty outside a message
	for line := range strings.Lines(output) {
		text := fmt.Sprintf("%.*s\n", maxColumns, strings.TrimSpace(line))
		if m := start.FindStringSubmatch(line); m != nil && !strings.Contains(line, consoleMark) {
			messages = append(messages, "  "+text)
			indent, continued = m[1]+"    ", 0
		} else if indent == "" || !strings.HasPrefix(line, indent) {
			indent = ""
		} else if continued++; continued <= maxContinuation {
			messages[len(messages)-1] += "      " + text
		} else if continued == maxContinuation+1 {
			messages[len(messages)-1] += "      ...\n"
		}
	}
	if extra := len(messages) - maxMessages; extra > 0 {
		return fmt.Sprintf("%s  ... %d more messages\n%s", strings.Join(messages[:maxMessages/2], ""), extra,
			strings.Join(messages[maxMessages/2+extra:], ""))
	}
	return strings.Join(messages, "")
}
