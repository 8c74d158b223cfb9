package config

import (
	"embed"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"math"
	"reflect"
	"strings"
	"sync"
	"time"
)

//go:embed schema*.go
var schemaFiles embed.FS

// schemaDocs reads the field comments of the schema, by type and field name. They are one line
// each, wrapping removed.
var schemaDocs = sync.OnceValue(func() map[string]string {
	docs := map[string]string{}
	files, _ := schemaFiles.ReadDir(".") // they are in the binary
	for _, f := range files {
		source, _ := schemaFiles.ReadFile(f.Name())
		file, err := parser.ParseFile(token.NewFileSet(), f.Name(), source, parser.ParseComments)
		if err != nil {
			panic(err) // it was compiled from this very text
		}
		readDocs(file, docs)
	}
	return docs
})

// readDocs adds the comments of a file of the schema.
func readDocs(file *ast.File, docs map[string]string) {
	ast.Inspect(file, func(n ast.Node) bool {
		spec, ok := n.(*ast.TypeSpec)
		if !ok {
			return true
		}
		if s, ok := spec.Type.(*ast.StructType); ok {
			for _, f := range s.Fields.List {
				docs[spec.Name.Name+"."+f.Names[0].Name] = strings.Join(strings.Fields(f.Doc.Text()), " ")
			}
		}
		return true
	})
}

// A schemaField is one setting, or one section, of a struct of the schema.
type schemaField struct {
	key   string
	value reflect.Value
	tag   reflect.StructTag
	doc   string
}

// fields lists what a struct of the schema has, in the order of the source.
func fields(v reflect.Value) []schemaField {
	t := v.Type()
	all := make([]schemaField, t.NumField())
	for i := range all {
		f := t.Field(i)
		all[i] = schemaField{f.Tag.Get("yaml"), v.Field(i), f.Tag, schemaDocs()[t.Name()+"."+f.Name]}
	}
	return all
}

// everySetting calls f with each setting of a node that was told nothing. Where the user chooses
// the name of a section, the key has a *.
func everySetting(f func(key string, s schemaField)) {
	c := Default()
	var walk func(path string, v reflect.Value)
	walk = func(path string, v reflect.Value) {
		for _, s := range fields(v) {
			switch key := join(path, s.key); s.value.Kind() {
			case reflect.Struct:
				walk(key, s.value)
			case reflect.Map:
				walk(key+".*", c.newEntry(s.value.Type().Elem()))
			default:
				f(key, s)
			}
		}
	}
	walk("", reflect.ValueOf(c).Elem())
}

func keys(v reflect.Value) []string {
	var all []string
	for _, f := range fields(v) {
		all = append(all, f.key)
	}
	return all
}

var (
	typeDuration = reflect.TypeFor[time.Duration]()
	typeSize     = reflect.TypeFor[Size]()
)

// kind is what a setting takes, in a word.
func (f schemaField) kind() string {
	switch {
	case f.value.Type() == typeDuration:
		return "duration"
	case f.value.Type() == typeSize:
		return "size"
	case f.value.Kind() == reflect.Bool:
		return "true|false"
	case f.value.Kind() == reflect.Int:
		return "number"
	case f.value.Kind() == reflect.Slice:
		return "list"
	}
	return "text"
}

// accepted says in words what a setting takes.
func (f schemaField) accepted() string {
	if one := f.tag.Get("one"); one != "" {
		return strings.Join(strings.Split(one, "|"), ", ")
	}
	least, most := f.tag.Get("min"), f.tag.Get("max")
	switch {
	case f.value.Type() == typeDuration:
		return "duration, " + least + " to " + most
	case f.value.Type() == typeSize:
		return "size, " + least + " to " + most
	}
	switch f.value.Kind() {
	case reflect.Bool:
		return "true, false"
	case reflect.Int:
		return least + " to " + most
	case reflect.Slice:
		return "list of text"
	}
	return "text"
}

// assign sets a setting from its text.
func assign(v reflect.Value, text string) error {
	switch v.Type() {
	case typeDuration:
		d, err := ParseDuration(text)
		if err == nil {
			v.SetInt(int64(d))
		}
		return err
	case typeSize:
		s, err := ParseSize(text)
		if err == nil {
			v.SetInt(int64(s))
		}
		return err
	}
	switch v.Kind() {
	case reflect.Bool:
		if text != "true" && text != "false" {
			return fmt.Errorf("%q is neither true nor false", text)
		}
		v.SetBool(text == "true")
	case reflect.Int:
		n, err := parseInt(text)
		if err != nil {
			return fmt.Errorf("%q is no whole number", text)
		}
		if v.OverflowInt(n) {
			return fmt.Errorf("%s is more than this machine counts to, %d", text, math.MaxInt)
		}
		v.SetInt(n)
	case reflect.String:
		v.SetString(text)
	case reflect.Slice:
		var list []string
		for item := range strings.SplitSeq(strings.Trim(text, "[]"), ",") {
			if item = strings.TrimSpace(item); item != "" {
				list = append(list, item)
			}
		}
		v.Set(reflect.ValueOf(list))
	default:
		return fmt.Errorf("this is a section, not a setting")
	}
	return nil
}

// format writes a setting as assign reads it.
func format(v reflect.Value) string {
	switch x := v.Interface().(type) {
	case time.Duration:
		return FormatDuration(x)
	case Size:
		return x.String()
	case []string:
		return "[" + strings.Join(x, ", ") + "]"
	}
	return fmt.Sprint(v.Interface())
}

// bound reads a limit, which may be more than a setting can hold on a machine of 32 bits.
func (f schemaField) bound(tag string) int64 {
	text := f.tag.Get(tag)
	if f.value.Kind() == reflect.Int {
		n, err := parseInt(text)
		if err != nil {
			panic(f.key + ": " + err.Error())
		}
		return n
	}
	v := reflect.New(f.value.Type()).Elem()
	if err := assign(v, text); err != nil {
		panic(f.key + ": " + err.Error())
	}
	return v.Int()
}

// outOfBounds says what is wrong with a setting's value, or nothing.
func (f schemaField) outOfBounds() string {
	if one := f.tag.Get("one"); one != "" {
		for word := range strings.SplitSeq(one, "|") {
			if word == f.value.String() {
				return ""
			}
		}
		nearest := ""
		if near := nearestOf(f.value.String(), strings.Split(one, "|")); near != "" {
			nearest = "; nearest: " + near
		}
		return fmt.Sprintf("%q is not accepted, only %s%s", f.value.String(), f.accepted(), nearest)
	}
	if f.value.CanInt() && f.tag.Get("max") != "" {
		if n := f.value.Int(); n < f.bound("min") || n > f.bound("max") {
			return fmt.Sprintf("%s is out of range: accepted is %s to %s", format(f.value), f.tag.Get("min"), f.tag.Get("max"))
		}
	}
	return ""
}
