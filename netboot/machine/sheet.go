package machine

import (
	"encoding/csv"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"

	"ssi/internal/api"
)

// titleLines is how many lines may stand above the names of the columns: titles.
const titleLines = 10

// columnMAC is the column that makes a list a table.
const columnMAC = "mac"

// findColumns finds the line of a table that names its columns, one of them "mac": which
// they are, what separates them (semicolon, tab or comma, as the language of the
// spreadsheet has it), and the number of the line. They are nil if text is no table.
func findColumns(text string) (columns []string, delimiter rune, line int) {
	for s := range strings.Lines(text) {
		if line++; line > titleLines {
			break
		}
		for _, delimiter := range ";\t," {
			columns := strings.Split(strings.ToLower(s), string(delimiter))
			for i, c := range columns {
				columns[i] = strings.Trim(c, "\" \t\r\n")
			}
			renameColumns(columns)
			if slices.Contains(columns, columnMAC) {
				return columns, delimiter, line
			}
		}
	}
	return nil, 0, 0
}

// renameColumns replaces the other names that inventories give to a column. The first column of a kind is used, unless
// one has the proper name.
func renameColumns(columns []string) {
	proper := map[string]string{
		"macaddress": columnMAC, "hostname": "name", "host": "name", "ip": "address", "ipaddress": "address",
	}
	joined := strings.NewReplacer(" ", "", "_", "", "-", "")
	for i, c := range columns {
		if name := proper[joined.Replace(c)]; name != "" && !slices.Contains(columns, name) {
			columns[i] = name
		}
	}
}

// table reads the rows below the names of the columns. An empty cell says nothing.
func (l *list) table(text string, columns []string, delimiter rune, at int) ([]api.MachineSpec, error) {
	for i, c := range columns {
		if knownColumn(c) && slices.Contains(columns[:i], c) {
			return nil, invalid("%s: line %d: there are two columns %q", l.from, at, c)
		}
	}
	r := csv.NewReader(strings.NewReader(text))
	r.Comma, r.FieldsPerRecord, r.LazyQuotes = delimiter, -1, true
	for {
		row, err := r.Read()
		if errors.Is(err, io.EOF) {
			return l.whole()
		}
		if err != nil {
			return nil, invalid("%s: %w", l.from, err)
		}
		n, _ := r.FieldPos(0)
		if n <= at || strings.TrimSpace(strings.Join(row, "")) == "" {
			continue
		}
		spec, err := l.rowSpec(columns, row)
		if err := l.add(n, spec, err); err != nil {
			return nil, err
		}
	}
}

func knownColumn(name string) bool {
	return name == columnMAC || setField(new(api.MachineSpec), name, "1") == nil
}

func (l *list) ignore(column string) {
	const most = 32
	if len(l.ignored) < most && !slices.Contains(l.ignored, column) {
		l.ignored = append(l.ignored, column)
	}
}

func (l *list) rowSpec(columns, row []string) (spec api.MachineSpec, err error) {
	for i, cell := range row {
		cell = strings.TrimSpace(cell)
		switch {
		case cell == "":
		case i >= len(columns) && slices.Contains(columns, "args"): // as in console=ttyS0,115200
			return spec, invalid("%.64q is in a column without a name; quote args that contain the separator", cell)
		case i >= len(columns) || columns[i] == "":
			l.ignore(strconv.Itoa(i + 1))
		case !knownColumn(columns[i]):
			l.ignore(fmt.Sprintf("%.32q", columns[i]))
		case columns[i] == columnMAC:
			spec.MACs = strings.FieldsFunc(cell, func(r rune) bool { return strings.ContainsRune(",;/", r) })
		default:
			if err := setField(&spec, columns[i], cell); err != nil {
				return spec, err
			}
		}
	}
	if len(spec.MACs) == 0 {
		return spec, invalid("the MAC address is missing")
	}
	return spec, nil
}
