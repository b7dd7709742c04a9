package main

import (
	"flag"
	"fmt"
	"go/ast"
	"go/parser"
	"go/printer"
	"go/token"
	"os"
	"path/filepath"
	"reflect"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"ssi/applet"
	"ssi/internal/call"
	"ssi/internal/config"
	"ssi/internal/testkit"
)

// interfaceFile is what programs and people could use in the released version, a line
// each. It was written by this test, copied into the tree of that version, with
// -update; at the next release new lines are added so. Nobody removes one.
const interfaceFile = "testdata/released/interface.txt"

var updateInterface = flag.Bool("update-interface", false, "write "+interfaceFile)

// TestReleasedInterface: commands with flags and exit statuses, keys of ssi.toml,
// methods of the local socket, fields of JSON, and the functions, types and system
// calls of libcluster that were released are still there, and of their type.
func TestReleasedInterface(t *testing.T) {
	now := slices.Concat(commandLines(), tomlLines("toml", reflect.TypeFor[config.Config]()), apiLines(t), libclusterLines(t))
	slices.Sort(now)
	if *updateInterface {
		testkit.Must(t, os.WriteFile(interfaceFile, []byte(strings.Join(slices.Compact(now), "\n")+"\n"), 0o644))
	}
	b, err := os.ReadFile(interfaceFile)
	testkit.Must(t, err)
	for line := range strings.Lines(string(b)) {
		if line = strings.TrimSuffix(line, "\n"); !slices.Contains(now, line) {
			t.Errorf("released, and gone or changed: %s", line)
		}
	}
}

// commandLines is all commands and roles, with flags and exit statuses.
func commandLines() (lines []string) {
	var walk func(cmd *cobra.Command)
	walk = func(cmd *cobra.Command) {
		name := cmd.CommandPath()
		lines = append(lines, "command "+name)
		cmd.Flags().VisitAll(func(f *pflag.Flag) {
			lines = append(lines, strings.TrimSuffix(fmt.Sprintf("flag %s --%s %s -%s", name, f.Name, f.Value.Type(), f.Shorthand), " -"))
		})
		exits, _ := applet.ManualOf(cmd)
		for _, exit := range exits {
			lines = append(lines, "exit "+name+" "+exit[0])
		}
		for _, sub := range cmd.Commands() {
			walk(sub)
		}
	}
	walk(applet.NewTree(applet.System([]string{"ssi"}, ""), table()))
	for _, e := range table() {
		if e.Run != nil {
			lines = append(lines, "role "+e.Name)
		}
	}
	return lines
}

// tomlLines is the keys of a table of ssi.toml.
func tomlLines(path string, t reflect.Type) (lines []string) {
	for t.Kind() == reflect.Slice || t.Kind() == reflect.Pointer {
		t = t.Elem()
	}
	if t.Kind() != reflect.Struct {
		return []string{path + " " + t.Kind().String()}
	}
	for f := range t.Fields() {
		if key := f.Tag.Get("toml"); key != "" {
			separator := "."
			if path == "toml" {
				separator = " "
			}
			lines = append(lines, tomlLines(path+separator+key, f.Type)...)
		}
	}
	return lines
}

// apiLines is the methods of the local socket, and the fields of what it and the
// commands print as JSON.
func apiLines(t *testing.T) (lines []string) {
	method := regexp.MustCompile(`^"(ssi\.[a-z]+\.[A-Z]\w+)"$`)
	for _, dir := range []string{"internal/api", "applet", "internal/feature", "lab"} {
		files, types := declarations(t, dir)
		for _, f := range files {
			ast.Inspect(f, func(n ast.Node) bool {
				if l, ok := n.(*ast.BasicLit); ok && dir == "internal/api" && method.MatchString(l.Value) {
					lines = append(lines, "method "+strings.Trim(l.Value, `"`))
				}
				return true
			})
		}
		for name, typ := range types {
			if s, ok := typ.(*ast.StructType); ok && ast.IsExported(name) && (dir != "lab" || name != "Options" && name != "VM") { // for its own supervisor
				lines = append(lines, jsonLines("json "+filepath.Base(dir)+"."+name, s, types)...)
			}
		}
	}
	return lines
}

// jsonLines is the fields of a struct, with those it embeds.
func jsonLines(name string, s *ast.StructType, types map[string]ast.Expr) (lines []string) {
	for _, f := range s.Fields.List {
		if len(f.Names) == 0 {
			if id, ok := f.Type.(*ast.Ident); ok {
				if embedded, ok := types[id.Name].(*ast.StructType); ok {
					lines = append(lines, jsonLines(name, embedded, types)...)
				}
			}
			continue
		}
		if f.Tag == nil {
			continue
		}
		tag, _ := strconv.Unquote(f.Tag.Value) // the parser took it
		if key, _, _ := strings.Cut(reflect.StructTag(tag).Get("json"), ","); key != "" && key != "-" {
			lines = append(lines, fmt.Sprintf("%s.%s %s", name, key, jsonType(f.Type, types)))
		}
	}
	return lines
}

// jsonType is what a Go type is in JSON, as far as its source tells.
func jsonType(e ast.Expr, types map[string]ast.Expr) string {
	switch e := e.(type) {
	case *ast.StarExpr:
		return jsonType(e.X, types)
	case *ast.ArrayType:
		if id, ok := e.Elt.(*ast.Ident); ok && id.Name == "byte" {
			return "string"
		}
		return "array of " + jsonType(e.Elt, types)
	case *ast.Ident:
		if types[e.Name] != nil {
			return jsonType(types[e.Name], types)
		}
		if e.Name == "string" || e.Name == "bool" {
			return e.Name
		}
		return "number"
	case *ast.SelectorExpr:
		if e.Sel.Name == "Time" || e.Sel.Name == "Addr" {
			return "string"
		}
		if x, ok := e.X.(*ast.Ident); ok && (x.Name == "id" || e.Sel.Name == "Duration") {
			return "number"
		}
		return e.Sel.Name
	}
	return "object"
}

// declarations parses the Go files of a directory and lists its types.
func declarations(t *testing.T, dir string) (files []*ast.File, types map[string]ast.Expr) {
	t.Helper()
	names, err := filepath.Glob(filepath.Join(dir, "*.go"))
	testkit.Must(t, err)
	types = map[string]ast.Expr{}
	for _, name := range names {
		if strings.HasSuffix(name, "_test.go") {
			continue
		}
		f, err := parser.ParseFile(token.NewFileSet(), name, nil, parser.SkipObjectResolution)
		testkit.Must(t, err)
		files = append(files, f)
		for _, d := range f.Decls {
			if g, ok := d.(*ast.GenDecl); ok {
				for _, s := range g.Specs {
					if s, ok := s.(*ast.TypeSpec); ok {
						types[s.Name.Name] = s.Type
					}
				}
			}
		}
	}
	return files, types
}

// libclusterLines is the Go package and the C header of libcluster, and the numbers
// of the system calls.
func libclusterLines(t *testing.T) (lines []string) {
	for _, c := range call.Table() {
		if c.X64 >= call.ClusterBase {
			lines = append(lines, fmt.Sprintf("syscall %s %d", c.Name, c.X64))
		}
	}
	files, types := declarations(t, "libcluster")
	text := func(n ast.Node) string {
		var b strings.Builder
		testkit.Must(t, printer.Fprint(&b, token.NewFileSet(), n))
		return strings.Join(strings.Fields(b.String()), " ")
	}
	for _, f := range files {
		for _, d := range f.Decls {
			if d, ok := d.(*ast.FuncDecl); ok && d.Name.IsExported() {
				name := d.Name.Name
				if d.Recv != nil {
					name = text(d.Recv.List[0].Type) + "." + name
				}
				lines = append(lines, "go "+name+" "+text(d.Type))
			}
		}
	}
	for name, typ := range types {
		if s, ok := typ.(*ast.StructType); ok && ast.IsExported(name) {
			for _, f := range s.Fields.List {
				lines = append(lines, fmt.Sprintf("go %s.%s %s", name, f.Names[0].Name, text(f.Type)))
			}
		}
	}
	return append(lines, headerLines(t)...)
}

// headerLines is the functions, the constants with their values, and the fields of
// the structures in their order.
func headerLines(t *testing.T) (lines []string) {
	b, err := os.ReadFile("libcluster/cluster.h")
	testkit.Must(t, err)
	header := regexp.MustCompile(`(?s)/\*.*?\*/`).ReplaceAllString(string(b), "")
	for _, m := range regexp.MustCompile(`static inline ([^(]+\([^)]*\))`).FindAllStringSubmatch(header, -1) {
		lines = append(lines, "c "+m[1])
	}
	for _, m := range regexp.MustCompile(`(?s)enum \{(.*?)\}`).FindAllStringSubmatch(header, -1) {
		value := int64(0)
		for word := range strings.SplitSeq(strings.TrimSpace(m[1]), ",") {
			name, set, explicit := strings.Cut(strings.TrimSpace(word), " = ")
			if name == "" {
				continue
			}
			if explicit {
				if value, err = strconv.ParseInt(set, 0, 64); err != nil {
					t.Fatal(err)
				}
			}
			lines = append(lines, fmt.Sprintf("c %s = %d", name, value))
			value++
		}
	}
	for _, m := range regexp.MustCompile(`(?s)typedef struct \{(.*?)\} (\w+);`).FindAllStringSubmatch(header, -1) {
		for i, field := range strings.Split(strings.TrimSpace(m[1]), ";") {
			if field = strings.TrimSpace(field); field != "" {
				lines = append(lines, fmt.Sprintf("c %s %d: %s", m[2], i, field))
			}
		}
	}
	return lines
}
