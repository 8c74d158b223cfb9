package transform

import (
	"slices"
	"strings"

	"github.com/expr-lang/expr/ast"
	"github.com/expr-lang/expr/vm/runtime"
)

// An operation takes time and memory in proportion to its operands, and an expression can use one
// large value many times. Each operand therefore counts against the limits before the operation
// runs.

// operandCost specifies how much of an operand an operation visits.
type operandCost int

const (
	costOfValue  operandCost = iota // all of it
	costOfItems                     // all of it, and each byte of a byte string becomes a value
	costOfString                    // all of a string, and nothing of other values
	costOfSearch                    // all of it, unless it is an object
)

// argumentCosts lists the functions whose arguments do not have costOfValue.
var argumentCosts = map[operandCost][]string{
	costOfItems: {"concat", "count", "flatten", "max", "mean", "median", "min", "reverse", "sort", "sum", "toJSON"},
	costOfString: {
		"first", "get", "last", "len", "take", "type",
		"floatBE", "floatLE", "intBE", "intLE", "uintBE", "uintLE",
	},
}

// chargeArguments makes the arguments of the named function count against the limits. A function
// with a predicate is charged for each call of the predicate instead.
func chargeArguments(function string, arguments []ast.Node) {
	if slices.ContainsFunc(arguments, func(n ast.Node) bool { _, ok := n.(*ast.PredicateNode); return ok }) {
		return
	}
	cost := costOfValue
	for c, functions := range argumentCosts {
		if slices.Contains(functions, function) {
			cost = c
		}
	}
	for i, argument := range arguments {
		arguments[i] = chargeOperand(argument, cost)
	}
}

// chargeOperands makes the operands of n count against the limits. copied is true if the operands
// are copied before the operator reads them.
func chargeOperands(n *ast.BinaryNode, copied bool) {
	right := costOfValue
	switch n.Operator {
	case "&&", "and", "||", "or", "??", "matches":
		return
	case "in":
		right = costOfSearch
	case "==", "!=", "<", "<=", ">", ">=", "startsWith", "endsWith":
		if !copied && (isLiteral(n.Left) || isLiteral(n.Right)) { // ends with the shorter operand
			return
		}
	}
	n.Left, n.Right = chargeOperand(n.Left, costOfValue), chargeOperand(n.Right, right)
}

// chargeOperand wraps n in a call that returns the value of n and counts the given cost.
func chargeOperand(n ast.Node, cost operandCost) ast.Node {
	if isLiteral(n) {
		return n
	}
	return newCall("$chargeOperand", &ast.IdentifierNode{Value: "$env"}, n, &ast.IntegerNode{Value: int(cost)})
}

func isLiteral(n ast.Node) bool {
	switch n.(type) {
	case *ast.NilNode, *ast.BoolNode, *ast.IntegerNode, *ast.FloatNode, *ast.StringNode:
		return true
	}
	return false
}

// chargeValue counts an operand against the limits. Scalars and short strings are free.
func (e *Evaluator) chargeValue(v any, cost operandCost) error {
	_, isString := v.(string)
	_, isObject := v.(map[string]any)
	if cost == costOfString && !isString || cost == costOfSearch && isObject {
		return nil
	}
	bytesPerValue := valueBytes
	if cost == costOfItems {
		bytesPerValue = 1
	}
	if n := measureValue(v, e.remainingWork(), 0, bytesPerValue); n > 1 {
		return e.charge(n)
	}
	return nil
}

// newSplitter returns a replacement for the Expr functions that split a string. Those check the
// number of parts only after they have allocated them.
func newSplitter(split func(s, separator string, n int) []string) function {
	return function{takesEvaluator: true, call: func(a ...any) (any, error) {
		text, separator, limit := a[1].(string), a[2].(string), -1
		parts := strings.Count(text, separator) + 1
		if len(a) > 3 {
			limit = runtime.ToInt(a[3])
			if limit >= 0 {
				parts = min(parts, limit)
				limit = parts
			}
		}
		if parts > a[0].(*Evaluator).remainingWork() {
			return nil, errTooMuchWork
		}
		return split(text, separator, limit), nil
	}}
}
