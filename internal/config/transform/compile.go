package transform

import (
	"errors"
	"fmt"
	"maps"
	"reflect"
	"regexp/syntax"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/expr-lang/expr"
	"github.com/expr-lang/expr/ast"
	"github.com/expr-lang/expr/file"
	"github.com/expr-lang/expr/vm"
)

// variableTypes declares the variables to the type checker.
type variableTypes struct {
	ID         string         `expr:"id"`
	Topic      string         `expr:"topic"`
	Levels     []any          `expr:"levels"`
	Payload    any            `expr:"payload"`
	Text       any            `expr:"text"`
	Bytes      []byte         `expr:"bytes"`
	Time       time.Time      `expr:"time"`
	ClientID   any            `expr:"client_id"`
	Username   any            `expr:"username"`
	Retain     bool           `expr:"retain"`
	QoS        int            `expr:"qos"`
	Properties map[string]any `expr:"properties"`
	Sparkplug  any            `expr:"sparkplug"`
	Metrics    []any          `expr:"metrics"`
	AllMetrics []any          `expr:"all_metrics"`
	Item       any            `expr:"item"`
	Index      int            `expr:"index"`
}

// variableNames returns the names of the variables, in the order of their declaration.
func variableNames() (names []string) {
	for f := range reflect.TypeFor[variableTypes]().Fields() {
		names = append(names, f.Tag.Get("expr"))
	}
	return names
}

// operand is an input that an expression reads: either a variable, or a field of the payload with a
// constant path. Reading one such field is several times faster than decoding the whole payload.
type operand struct {
	name string
	path []string // field names and array indexes; empty for the variable itself
}

// expression is one compiled expression.
type expression struct {
	code     *vm.Program
	input    int // index in Program.inputs if the expression only reads an input; otherwise -1
	usesItem bool
}

const maxExpressionBytes = 4096

// compileExpression compiles text twice. The first pass compiles the expression as written, to
// check its types. The second pass applies rewriter and produces the code that runs. The second
// pass cannot check the types, because rewriting loses the type information.
func (p *Program) compileExpression(text, setting string, hasItem bool) (*expression, error) {
	if strings.TrimSpace(text) == "" || len(text) > maxExpressionBytes {
		return nil, fmt.Errorf("an expression must be 1 to %d bytes long", maxExpressionBytes)
	}
	options := declareFunctions(publicFunctions, expr.DisableBuiltin("now"), expr.Optimize(false))
	checked, err := expr.Compile(text, append(slices.Clone(options), expr.Env(variableTypes{}), expr.Patch(calendarOperands{}))...)
	if err != nil {
		return nil, explainCompileError(err)
	}
	if t := checked.Node().Type(); t != nil && t.Kind() != reflect.Interface {
		if setting == "where" && t.Kind() != reflect.Bool {
			return nil, fmt.Errorf("the result must be true or false, but has type %s", t)
		} else if setting == "each" && t.Kind() != reflect.Slice {
			return nil, fmt.Errorf("the result must be an array, but has type %s", t)
		}
	}
	r := &rewriter{program: p, variables: variableNames(), reads: map[ast.Node]int{}, ranges: map[ast.Node]*ast.BinaryNode{}}
	r.usesCalendar = strings.Contains(text, "Weekday") || strings.Contains(text, "Month")
	code, err := expr.Compile(text, declareFunctions(internalFunctions, append(options, expr.Patch(r))...)...)
	switch {
	case r.err != nil:
		return nil, r.err
	case err != nil:
		return nil, explainCompileError(err)
	case r.usesItem && !hasItem:
		return nil, errors.New("the variables 'item' and 'index' are available only in 'where' and 'columns', and only if the route sets 'each'")
	}
	e := &expression{code: code, input: -1, usesItem: r.usesItem}
	if at, ok := r.reads[code.Node()]; ok {
		e.input = at
	}
	return e, nil
}

func declareFunctions(functions map[string]function, options ...expr.Option) []expr.Option {
	for _, name := range slices.Sorted(maps.Keys(functions)) {
		f := functions[name]
		options = append(options, expr.Function(name, f.call, f.signatures...))
	}
	return options
}

// explainCompileError reduces an error of Expr to one line, and adds advice.
func explainCompileError(err error) error {
	e, ok := errors.AsType[*file.Error](err)
	if !ok {
		return err
	}
	text := fmt.Sprintf("%s, at character %d of the expression", e.Message, e.From+1)
	switch {
	case e.Message == "unknown name now":
		text += "; 'now' is not available, because a retry must produce the same rows. Use the variable 'time', which is the arrival time of the message"
	case strings.HasPrefix(e.Message, "unknown name"):
		text += "; to read a payload field, write payload.NAME. To use literal text, put it in quotes (available variables: " + strings.Join(variableNames(), ", ") + ")"
	}
	return errors.New(text)
}

// numericOperators are the operators that treat a weekday or a month as a number. Without a
// conversion, Expr would consider Tuesday and 2 to be different.
var numericOperators = []string{"==", "!=", "<", "<=", ">", ">=", "+", "-", "*", "/", "%", "in", ".."}

// calendarOperands makes the type checker accept weekdays and months as operands of
// numericOperators.
type calendarOperands struct{}

// Visit implements ast.Visitor.
func (calendarOperands) Visit(node *ast.Node) {
	if n, ok := (*node).(*ast.BinaryNode); ok && slices.Contains(numericOperators, n.Operator) {
		for _, side := range []*ast.Node{&n.Left, &n.Right} {
			if t := (*side).Type(); t == reflect.TypeFor[time.Weekday]() || t == reflect.TypeFor[time.Month]() {
				ast.Patch(side, &ast.BuiltinNode{Name: "int", Arguments: []ast.Node{*side}})
			}
		}
	}
}

// rewriter changes the syntax tree of an expression, from the leaves to the root, so that:
//   - Variables and payload fields with a constant path are read on demand.
//   - A missing field or array item evaluates to nil, at any depth.
//   - Every operation that loops or builds a value counts against the evaluation limits, such as
//     maxWork. Its operands count before it runs; see charges.go.
//   - Operations whose results would be unexpected, or would differ on a retry, are replaced with
//     functions from internalFunctions.
type rewriter struct {
	program   *Program
	variables []string
	reads     map[ast.Node]int             // calls that read an input, with the input's index
	ranges    map[ast.Node]*ast.BinaryNode // ranges by the calls that wrap them
	usesItem  bool
	// usesCalendar is true if the expression may produce a weekday or a month.
	usesCalendar bool
	err          error
}

// Visit implements ast.Visitor.
func (r *rewriter) Visit(node *ast.Node) {
	(*node).SetType(nil) // Expr would keep a type that it inferred before the children changed
	switch n := (*node).(type) {
	case *ast.IdentifierNode:
		if n.Value == "$env" {
			r.err = errors.New("$env is not available")
		} else if slices.Contains(r.variables, n.Value) {
			r.usesItem = r.usesItem || n.Value == "item" || n.Value == "index"
			ast.Patch(node, r.newRead(operand{name: n.Value}))
		}
	case *ast.MemberNode:
		if !n.Method {
			ast.Patch(node, r.rewriteMember(n))
		}
	case *ast.BinaryNode:
		r.rewriteOperator(node, n)
	case *ast.PredicateNode:
		n.Node = newCharge(n.Node)
	case *ast.SliceNode:
		n.Node = chargeOperand(n.Node, costOfString)
	case *ast.BuiltinNode:
		chargeArguments(n.Name, n.Arguments)
		if f, replaced := internalFunctions["$"+n.Name]; f.takesEvaluator {
			ast.Patch(node, newCall("$"+n.Name, append([]ast.Node{&ast.IdentifierNode{Value: "$env"}}, n.Arguments...)...))
		} else if replaced {
			ast.Patch(node, newCall("$"+n.Name, n.Arguments...))
		}
		ast.Patch(node, newCharge(*node))
	case *ast.CallNode:
		name := ""
		if callee, ok := n.Callee.(*ast.IdentifierNode); ok {
			name = callee.Value
		}
		chargeArguments(name, n.Arguments)
		ast.Patch(node, newCharge(n))
	case *ast.ArrayNode, *ast.MapNode:
		ast.Patch(node, newCharge(n))
	}
}

func (r *rewriter) rewriteMember(n *ast.MemberNode) ast.Node {
	step := ""
	switch property := n.Property.(type) {
	case *ast.StringNode:
		step = property.Value
	case *ast.IntegerNode:
		step = strconv.Itoa(property.Value)
	}
	if at, ok := r.reads[n.Node]; ok && step != "" && r.program.inputs[at].name == "payload" {
		return r.newRead(operand{"payload", append(slices.Clone(r.program.inputs[at].path), step)})
	}
	return newCall("$member", n.Node, chargeOperand(n.Property, costOfString))
}

func (r *rewriter) rewriteOperator(node *ast.Node, n *ast.BinaryNode) {
	bounds := r.ranges[n.Right]
	isBetween := n.Operator == "in" && bounds != nil
	if !isBetween {
		chargeOperands(n, r.usesCalendar)
	}
	if r.usesCalendar && slices.Contains(numericOperators, n.Operator) {
		n.Left, n.Right = newCall("$calendarToInt", n.Left), newCall("$calendarToInt", n.Right)
	}
	switch n.Operator {
	case "in": // in Expr, a range contains only integers
		if isBetween {
			ast.Patch(node, newCall("$between", chargeOperand(n.Left, costOfString), bounds.Left, bounds.Right))
		}
	case "..": // Expr checks the size first, but its budget restarts for each column and row
		ast.Patch(node, newCharge(n))
		r.ranges[*node] = n
	case "matches":
		pattern, constant := n.Right.(*ast.StringNode)
		if !constant {
			r.err = errors.New("the pattern after 'matches' must be a string literal")
		} else if parsed, err := syntax.Parse(pattern.Value, syntax.Perl); err == nil {
			// A regular expression match cannot be interrupted, so its worst-case cost is counted
			// against the limits in advance.
			code, _ := syntax.Compile(parsed.Simplify()) // never fails
			n.Left = newCall("$chargeMatch", &ast.IdentifierNode{Value: "$env"}, n.Left, &ast.IntegerNode{Value: len(code.Inst)})
		}
	case "+":
		ast.Patch(node, newCharge(n))
	}
}

func newCall(name string, arguments ...ast.Node) ast.Node {
	return &ast.CallNode{Callee: &ast.IdentifierNode{Value: name}, Arguments: arguments}
}

// newCharge wraps n in a call that returns the value of n and counts that value against the
// evaluation limits.
func newCharge(n ast.Node) ast.Node {
	return newCall("$charge", &ast.IdentifierNode{Value: "$env"}, n)
}

// newRead returns a call that reads the given operand when the expression runs.
func (r *rewriter) newRead(in operand) ast.Node {
	at := slices.IndexFunc(r.program.inputs, func(o operand) bool { return o.name == in.name && slices.Equal(o.path, in.path) })
	if at < 0 {
		at, r.program.inputs = len(r.program.inputs), append(r.program.inputs, in)
	}
	call := newCall("$read", &ast.IdentifierNode{Value: "$env"}, &ast.IntegerNode{Value: at})
	r.reads[call] = at
	return call
}
