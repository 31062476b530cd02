// SPDX-License-Identifier: Apache-2.0

package repository

import (
	"go/ast"
	"go/constant"
	"go/token"
	"go/types"
	"slices"
	"strings"
	"testing"
)

// limit is one that an error can name.
type limit struct {
	name string
	// maximum is 0 if it is not a constant.
	maximum int64
	where   string
}

// limitFinder finds the limits in the product's source.
type limitFinder struct {
	t *testing.T
	// constants are by package name and name, such as "hastate.MaxGroups".
	constants map[string]ast.Expr
	found     []limit
	// path and pkg are those of the file at hand.
	path string
	pkg  string
}

func limitsInGo(t *testing.T) []limit {
	t.Helper()
	f := &limitFinder{t: t, constants: map[string]ast.Expr{}}
	files := productFiles(t)
	for _, file := range files {
		f.collectConstants(file)
	}
	for path, file := range files {
		f.path = path
		f.pkg = file.Name.Name
		ast.Inspect(file, func(n ast.Node) bool {
			switch n := n.(type) {
			case *ast.CallExpr:
				f.call(n)
			case *ast.CompositeLit:
				f.literal(n)
			}
			return true
		})
	}
	return f.found
}

func (f *limitFinder) collectConstants(file *ast.File) {
	for _, decl := range file.Decls {
		block, ok := decl.(*ast.GenDecl)
		if !ok || block.Tok != token.CONST {
			continue
		}
		for _, spec := range block.Specs {
			names := spec.(*ast.ValueSpec)
			for i, value := range names.Values {
				f.constants[file.Name.Name+"."+names.Names[i].Name] = value
			}
		}
	}
}

// value evaluates a constant expression of a package. Any other is unknown.
func (f *limitFinder) value(pkg string, e ast.Expr) constant.Value {
	switch e := e.(type) {
	case *ast.BasicLit:
		return constant.MakeFromLiteral(e.Value, e.Kind, 0)
	case *ast.Ident:
		return f.value(pkg, f.constants[pkg+"."+e.Name])
	case *ast.SelectorExpr:
		return f.value(types.ExprString(e.X), f.constants[types.ExprString(e)])
	case *ast.BinaryExpr:
		x := f.value(pkg, e.X)
		y := f.value(pkg, e.Y)
		if bits, exact := constant.Uint64Val(constant.ToInt(y)); e.Op == token.SHL && exact {
			return constant.Shift(x, e.Op, uint(bits))
		}
		return constant.BinaryOp(x, e.Op, y)
	}
	return constant.MakeUnknown()
}

// add notes a limit whose name is a constant between two texts.
func (f *limitFinder) add(before string, name ast.Expr, after string, maximum ast.Expr) (named bool) {
	text := f.value(f.pkg, name)
	if text.Kind() != constant.String {
		return false
	}
	n, _ := constant.Int64Val(constant.ToInt(f.value(f.pkg, maximum)))
	f.found = append(f.found, limit{name: before + constant.StringVal(text) + after, maximum: n, where: f.path})
	return true
}

// indirectNames are the names of limits that come from another error, or from an argument or a
// table that call or literal finds.
var indirectNames = strings.Fields(`
	name t.name l.name d.GetLimit() r.GetLimit() res.GetLimit() q.name+"_commands" q.name+"_bytes"
	"bytesof"+field "entriesof"+field "bytesofanamein"+field "bytesofavaluein"+field`)

// require is add for a place that makes an error.
func (f *limitFinder) require(name, maximum ast.Expr) {
	source := strings.ReplaceAll(types.ExprString(name), " ", "")
	if !slices.Contains(indirectNames, source) && !f.add("", name, "", maximum) {
		f.t.Errorf("%s: name the limit with a constant, not with %s", f.path, types.ExprString(name))
	}
}

func (f *limitFinder) call(c *ast.CallExpr) {
	if len(c.Args) != 3 {
		return
	}
	name := c.Args[0]
	switch types.ExprString(c.Fun) {
	case "overLimit":
		f.require(name, c.Args[1])
	case "checkSize":
		f.require(name, c.Args[2])
	case "checkText", "checkName", "state.CheckText", "state.CheckName":
		f.add("bytes of ", name, "", c.Args[2])
	case "checkMap":
		f.add("entries of ", name, "", f.constants["hastate.MaxMapEntries"])
		f.add("bytes of a name in ", name, "", f.constants["state.maxPointerNameBytes"])
		f.add("bytes of a value in ", name, "", c.Args[2])
	case "newQueue":
		f.add("", name, "_commands", f.constants["propose.DefaultQueueCommands"])
		f.add("", name, "_bytes", f.constants["propose.DefaultQueueBytes"])
	}
}

func (f *limitFinder) literal(l *ast.CompositeLit) {
	if l.Type == nil {
		return
	}
	switch kind := types.ExprString(l.Type); {
	case strings.HasSuffix(kind, "LimitError"):
		fields := map[string]ast.Expr{}
		for _, element := range l.Elts {
			pair := element.(*ast.KeyValueExpr)
			fields[types.ExprString(pair.Key)] = pair.Value
		}
		f.require(fields["Limit"], fields["Maximum"])
	case kind == "[...]countLimit":
		for _, row := range l.Elts {
			cells := row.(*ast.CompositeLit).Elts
			f.require(cells[0], cells[1])
		}
	case kind == "[]struct{name string; ms uint64; max uint64}":
		for _, row := range l.Elts {
			cells := row.(*ast.CompositeLit).Elts
			f.require(cells[0], cells[2])
		}
	case kind == "[]struct{name string; ms uint64}":
		for _, row := range l.Elts {
			f.require(row.(*ast.CompositeLit).Elts[0], nil)
		}
	}
}
