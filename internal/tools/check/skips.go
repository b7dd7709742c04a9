package main

import (
	"fmt"
	"os"
	"regexp"
	"strings"
)

// readSkips reads a file with one regular expression per line, and returns an expression that matches any of them.
// Empty lines and lines that start with # are ignored.
func readSkips(path string) (*regexp.Regexp, error) {
	text, err := os.ReadFile(path)
	if err != nil {
		return nil, err
	}
	patterns := []string{"^$"} // so that an empty file allows no skip
	for line := range strings.Lines(string(text)) {
		if line = strings.TrimSpace(line); line != "" && line[0] != '#' {
			patterns = append(patterns, line)
		}
	}
	allowed, err := regexp.Compile(strings.Join(patterns, "|"))
	if err != nil {
		return nil, fmt.Errorf("%s: %w", path, err)
	}
	return allowed, nil
}
