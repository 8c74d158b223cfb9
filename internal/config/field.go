package config

import (
	"embed"
	"fmt"
	"go/ast"
	"go/parser"
	"go/token"
	"math"
	"reflect"
	"slices"
	"strings"
	"sync"
	"time"
)

//go:embed schema*.go
var schemaFiles embed.FS

// schemaDocs returns the field comments of the embedded schema files, keyed by "Type.Field". Each
// comment is unwrapped to a single line.
var schemaDocs = sync.OnceValue(func() map[string]string {
	docs := map[string]string{}
	files, _ := schemaFiles.ReadDir(".") // reading embedded files cannot fail
	for _, f := range files {
		source, _ := schemaFiles.ReadFile(f.Name())
		file, err := parser.ParseFile(token.NewFileSet(), f.Name(), source, parser.ParseComments)
		if err != nil {
			panic(err) // unreachable: the same source was compiled into this binary
		}
		readDocs(file, docs)
	}
	return docs
})

// readDocs adds the struct field comments in a schema file to docs.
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

// A schemaField is a field of a schema struct: either a setting or a nested section.
type schemaField struct {
	key   string
	index int // in its struct
	value reflect.Value
	tag   reflect.StructTag
	doc   string

	// These fields are valid only after inherit.
	isOfCluster, isReloadable bool
	isEntry                   bool // the value is an entry of a map
}

// inherit derives the field's scope and reload from its tags and from its section.
func (f *schemaField) inherit(section schemaField) {
	f.isOfCluster = f.tag.Get("scope") == "cluster" || section.isOfCluster && f.tag.Get("scope") != "node"
	f.isReloadable = f.tag.Get("reload") != "" || section.isReloadable
}

// fields returns the fields of the schema struct v, in source order.
func fields(v reflect.Value) []schemaField {
	all := slices.Clone(describeFields(v.Type()))
	for i := range all {
		all[i].value = v.Field(all[i].index)
	}
	return all
}

// fieldsByType caches the results of describeFields, which a large configuration needs for each of
// its entries.
var fieldsByType sync.Map

// describeFields is like fields, without the values. The caller must not modify the result.
func describeFields(t reflect.Type) []schemaField {
	if known, ok := fieldsByType.Load(t); ok {
		return known.([]schemaField)
	}
	var all []schemaField
	for i := range t.NumField() {
		if f := t.Field(i); f.IsExported() {
			all = append(all, schemaField{key: f.Tag.Get("yaml"), index: i, tag: f.Tag, doc: schemaDocs()[t.Name()+"."+f.Name]})
		}
	}
	fieldsByType.Store(t, all)
	return all
}

// forEachSetting calls f with each setting of the default configuration. In the key, a * stands for
// a user-chosen entry name, as in listeners.*.type.
func forEachSetting(f func(key string, s schemaField)) {
	c := Default()
	var walk func(path string, section schemaField)
	walk = func(path string, section schemaField) {
		for _, s := range fields(section.value) {
			s.inherit(section)
			switch key := joinKey(path, s.key); s.value.Kind() {
			case reflect.Struct:
				walk(key, s)
			case reflect.Map:
				s.value = c.newEntry(s.value.Type().Elem())
				walk(key+".*", s)
			default:
				f(key, s)
			}
		}
	}
	walk("", schemaField{value: reflect.ValueOf(c).Elem()})
}

// isEmptyText reports whether the setting is a string without content.
func (f schemaField) isEmptyText() bool {
	return f.value.Kind() == reflect.String && strings.TrimSpace(f.value.String()) == ""
}

// allowsEmpty reports whether the setting documents a meaning for an empty value.
func (f schemaField) allowsEmpty() bool { return strings.Contains(f.doc, "Empty: ") }

// errEmptyValue is the reason for rejecting an empty value. One is usually the result of a failed
// script or template, and can turn off a protection.
const errEmptyValue = "the value is empty; give a value, or remove the setting"

// givenProblem returns the reason why a value that a file, a variable or a flag has just set is not
// usable, or "".
func (f schemaField) givenProblem() string {
	if f.isMasked() {
		return hidden + " is the placeholder for a masked secret; replace it with the real value, or with a reference such as ${file:PATH}"
	}
	if f.isEmptyText() && !f.allowsEmpty() {
		return errEmptyValue
	}
	return ""
}

// isMasked reports whether the setting contains the placeholder for a secret.
func (f schemaField) isMasked() bool {
	switch f.value.Interface().(type) {
	case Secret, URL, SecretPairs:
		return strings.Contains(format(f.value), hidden)
	}
	return false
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

// kind returns the name of the setting's value type, as used in QueueSetting.Kind.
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

// accepted describes the setting's valid values, for errors and documentation.
func (f schemaField) accepted() string {
	if one := f.tag.Get("one"); one != "" {
		return strings.Join(strings.Split(one, "|"), ", ")
	}
	least, limit := f.tag.Get("min"), f.tag.Get("max")
	if f.allowsAuto() {
		limit += ", or " + autoText
	}
	switch {
	case f.tag.Get("routes") != "":
		return "list of strings and mappings"
	case f.tag.Get("list") != "":
		return "string, or list of strings"
	case f.tag.Get("pairs") != "":
		return "mapping, or list of \"NAME: VALUE\" strings"
	case f.value.Type() == typeDuration:
		return "duration, " + least + " to " + limit
	case f.value.Type() == typeSize:
		return "size, " + least + " to " + limit
	}
	switch f.value.Kind() {
	case reflect.Bool:
		return "true, false"
	case reflect.Int:
		return least + " to " + limit
	case reflect.Slice:
		return "list of strings"
	}
	return "string"
}

// assign parses text and stores the result in the setting v. It does not check the range.
func assign(v reflect.Value, text string) error {
	if text == autoText && v.CanInt() {
		v.SetInt(Auto)
		return nil
	}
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
			return fmt.Errorf("%q is not true or false", text)
		}
		v.SetBool(text == "true")
	case reflect.Int:
		n, err := parseInt(text)
		if err != nil {
			return fmt.Errorf("%q is not an integer", text)
		}
		if v.OverflowInt(n) {
			return fmt.Errorf("%s exceeds the largest integer on this platform (%d)", text, math.MaxInt)
		}
		v.SetInt(n)
	case reflect.String:
		v.SetString(text)
	case reflect.Slice:
		var list []string
		for item := range strings.SplitSeq(strings.Trim(text, "[]"), ",") {
			item = strings.TrimSpace(item)
			if item != "" {
				list = append(list, item)
			}
		}
		v.Set(reflect.ValueOf(list))
	default:
		return fmt.Errorf("this is a section, not a setting; specify one of its keys")
	}
	return nil
}

// format returns the value of a setting in the form that assign parses. It does not mask secrets.
func format(v reflect.Value) string {
	if v.CanInt() && v.Int() == Auto {
		return autoText
	}
	switch x := v.Interface().(type) {
	case time.Duration:
		return FormatDuration(x)
	case Size:
		return x.String()
	case []string:
		return "[" + strings.Join(x, ", ") + "]"
	case SecretPairs:
		return format(reflect.ValueOf([]string(x)))
	case Secret, URL:
		return v.String()
	}
	return fmt.Sprint(v.Interface())
}

// bound parses the field's min or max tag. It returns an int64 because a bound may exceed the range
// of int on 32-bit platforms.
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

// rangeProblem checks the setting's value against the struct tags "one", "min" and "max". It
// returns the reason why the value is invalid, or "" if it is valid.
func (f schemaField) rangeProblem() string {
	if one := f.tag.Get("one"); one != "" {
		for word := range strings.SplitSeq(one, "|") {
			if word == f.value.String() {
				return ""
			}
		}
		if f.value.String() == "" {
			return fmt.Sprintf("missing value (accepted: %s)", f.accepted())
		}
		nearest := ""
		if near := closestMatch(f.value.String(), strings.Split(one, "|")); near != "" {
			nearest = "; closest match: " + near
		}
		return fmt.Sprintf("%q is not valid (accepted: %s)%s", f.value.String(), f.accepted(), nearest)
	}
	if f.isAuto() {
		if f.allowsAuto() {
			return ""
		}
		return fmt.Sprintf("%s is not valid for this setting (accepted: %s)", autoText, f.accepted())
	}
	if f.value.CanInt() && f.tag.Get("max") != "" {
		if n := f.value.Int(); n < f.bound("min") || n > f.bound("max") {
			return fmt.Sprintf("%s is out of range (accepted: %s to %s)", format(f.value), f.tag.Get("min"), f.tag.Get("max"))
		}
	}
	return ""
}
