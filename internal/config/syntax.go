package config

import (
	"errors"
	"fmt"
	"reflect"
	"regexp"
	"strings"

	"github.com/BurntSushi/toml"
)

// syntaxError returns an error of the TOML parser with the place to correct, and a hint for a common mistake.
func syntaxError(file, text string, err error) *Error {
	var p toml.ParseError
	if !errors.As(err, &p) {
		return &Error{File: file, Text: strings.ReplaceAll(err.Error(), "\n", " ")}
	}
	// The parser's line and column are wrong next to a line end, but its offset is right.
	offset := min(max(p.Position.Start, 0), len(text))
	before := text[strings.LastIndexByte(text[:offset], '\n')+1 : offset]
	after, _, _ := strings.Cut(text[offset:], "\n")
	message := strings.ReplaceAll(p.Message, "\n", " ")

	// A value that is not closed continues to the next setting or table, or to the end, which may be pages later.
	next := strings.Trim(before, " \t[") == "" && regexp.MustCompile(`^\s*(\[|[\w.-]+\s*=)`).MatchString(before+after)
	atEnd := strings.Contains(message, "EOF;") || strings.Contains(message, "end of file")
	if start, opener := unclosed(text[:offset]); opener != "" && (next || atEnd) {
		offset, message = start, fmt.Sprintf("this %s is not closed", opener)
	} else {
		message += syntaxHint(message, before+after)
	}
	at := placeOf(text, offset)
	return &Error{File: file, Line: at.line, Col: at.col, Text: message}
}

// unclosed returns the start of the value in which text ends, if that value may span lines.
func unclosed(text string) (offset int, opener string) {
	s := newScanner(text)
	s.document()
	if s.open == 0 {
		return 0, ""
	}
	return s.open, regexp.MustCompile(`^(\[|\{|"""|''')`).FindString(text[s.open:])
}

// syntaxHint returns a hint for the parser's message about a line, or "".
func syntaxHint(message, line string) string {
	const quotes = `; text and addresses must be in straight quotes, as in "10.0.0.1"`
	line = strings.TrimSpace(line)
	switch {
	case strings.HasSuffix(message, "already been defined."):
		return " Remove this one and edit the earlier one."
	case strings.Contains(message, `'\u00a0'`):
		return "; replace this no-break space with a space"
	case strings.HasPrefix(line, ";"), strings.HasPrefix(line, "//"):
		return "; comments start with #"
	}
	if bare := regexp.MustCompile(`^[\w.]*?(\w+)\s*=\s*[^\s"'\[{]`).FindStringSubmatch(line); bare != nil {
		switch kindOf(reflect.TypeFor[Config](), bare[1]) {
		case reflect.Bool:
			return fmt.Sprintf("; %s must be true or false", bare[1])
		case reflect.Int:
			return fmt.Sprintf("; %s must be a whole number", bare[1])
		}
		return quotes
	}
	if strings.HasPrefix(message, "Invalid float") || strings.HasPrefix(message, "expected value") {
		return quotes
	}
	return ""
}

// kindOf returns the kind of the first setting of that name in typ or its tables, or reflect.Invalid.
func kindOf(typ reflect.Type, name string) reflect.Kind {
	for typ.Kind() == reflect.Pointer || typ.Kind() == reflect.Slice {
		typ = typ.Elem()
	}
	if typ.Kind() != reflect.Struct {
		return reflect.Invalid
	}
	if field, ok := fieldOf(typ, name); ok {
		return field.Type.Kind()
	}
	for field := range typ.Fields() {
		if kind := kindOf(field.Type, name); kind != reflect.Invalid {
			return kind
		}
	}
	return reflect.Invalid
}
