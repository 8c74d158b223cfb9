package config

import (
	"cmp"
	"errors"
	"fmt"
	"reflect"
	"regexp"
	"slices"
	"strings"
	"unicode"

	"go.yaml.in/yaml/v4"

	"github.com/millrace-mq/millrace/internal/config/transform"
)

// An item of Connector.Out is written as a string or as a YAML mapping. A mapping is converted to a
// string in YAML flow style, such as "{from: a/+, where: payload.on}". Connector.Out can therefore
// be a plain list of strings, whether it comes from a file, an environment variable, a flag or a Go
// program.

// RouteTransform holds the settings of an outbound route that filter and reshape its messages.
type RouteTransform struct {
	// The embedded Spec holds the route's expressions. Spec.Columns lists the entries of the
	// route's "tags" setting first, followed by those of its "columns" setting.
	transform.Spec
	Tags    int               // number of InfluxDB tags in Spec.Columns
	Types   map[string]string // InfluxDB field types by column name; the default is float
	Key     []string          // names of the columns that identify a PostgreSQL row
	Program *transform.Program
}

// Reshapes reports whether the route replaces the payload with rows. t may be nil.
func (t *RouteTransform) Reshapes() bool { return t != nil && (t.Each != "" || len(t.Columns) > 0) }

// routeKeys lists the keys of a route in mapping form.
var routeKeys = []string{"from", "to", "where", "each", "columns", "else", "retain", "key", "tags", "types"}

// parseRouteMapping returns the YAML mapping in an item of Connector.Out, or nil if the item is a
// topic filter.
func parseRouteMapping(item string) *yaml.Node {
	var document yaml.Node
	if !strings.HasPrefix(item, "{") || !strings.Contains(item, ":") || yaml.Unmarshal([]byte(item), &document) != nil {
		return nil
	}
	if n := document.Content[0]; n.Kind == yaml.MappingNode {
		return n
	}
	return nil
}

// looksLikeRouteMapping matches an item that was meant as a mapping, even if its YAML is invalid.
var looksLikeRouteMapping = regexp.MustCompile(`^\{.*\bfrom"?:`)

// restyleYAML returns a copy of n in the given style, with aliases expanded and comments removed.
// Aliases can form a cycle, so the copy is limited to depth levels. Deeper nodes become empty.
func restyleYAML(n *yaml.Node, style yaml.Style, depth int) *yaml.Node {
	n = resolveAlias(n)
	c := &yaml.Node{Kind: n.Kind, Value: n.Value}
	if n.Kind != yaml.ScalarNode {
		c.Style = style
	} else if strings.Contains(n.Value, "\n") || n.Value == "" {
		c.Style = yaml.DoubleQuotedStyle
	}
	for _, child := range n.Content {
		if depth > 0 {
			c.Content = append(c.Content, restyleYAML(child, style, depth-1))
		}
	}
	return c
}

// formatRouteMapping returns a route mapping as an item of Connector.Out.
func formatRouteMapping(n *yaml.Node) string {
	text, _ := yaml.Marshal(restyleYAML(n, yaml.FlowStyle, 2)) // a tree of strings always marshals
	return strings.TrimSpace(string(text))
}

// FormatRoutes returns the items of Connector.Out as a YAML list in block style.
func FormatRoutes(out []string) string {
	list := &yaml.Node{Kind: yaml.SequenceNode}
	for _, item := range out {
		n := &yaml.Node{Kind: yaml.ScalarNode, Value: item}
		if mapping := parseRouteMapping(item); mapping != nil {
			n = restyleYAML(mapping, 0, 2)
		}
		list.Content = append(list.Content, n)
	}
	var b strings.Builder
	encoder := yaml.NewEncoder(&b)
	encoder.SetIndent(2)
	_ = encoder.Encode(list) // a tree of strings always marshals
	return b.String()
}

// WithRoutes returns a copy of c whose outbound routes are the YAML list in text. The error joins
// one *Error for each problem in the routes; source names the text in those errors.
func (c *Connector) WithRoutes(source, text string) (*Connector, error) {
	changed, d := *c, &decoder{source: source, errorCollector: newErrorCollector()}
	var document yaml.Node
	if err := yaml.Unmarshal([]byte(text), &document); err != nil {
		d.addSyntaxError(err, []byte(text))
	} else if list := findRouteList(&document); list == nil {
		d.addAt(settingOrigin{source: source}, "", "expected a YAML list of routes, such as: - {from: sensors/+, where: payload.alarm == true}")
	} else if !d.refuseTags(list) {
		d.setOrigin("out", d.originOf(list))
		d.decodeRoutes(list, reflect.ValueOf(&changed.Out).Elem(), "out")
		changed.parseOut(d.errorCollector, "out")
	}
	return &changed, d.err()
}

// findRouteList returns the list that a document consists of, with or without the key "out". It
// returns nil for any other document.
func findRouteList(document *yaml.Node) *yaml.Node {
	if len(document.Content) == 0 {
		return nil
	}
	n := document.Content[0]
	if n.Kind == yaml.MappingNode && len(n.Content) == 2 && n.Content[0].Value == "out" {
		n = n.Content[1]
	}
	if n.Kind != yaml.SequenceNode {
		return nil
	}
	return n
}

var blockRoute = regexp.MustCompile(`(?m)^(- +| *)from: `)

// normalizeRoute converts a route that is written in block style, as in a file, to the form of an
// item of Connector.Out. It returns any other item unchanged.
func normalizeRoute(item string) (string, error) {
	if strings.HasPrefix(item, "{") || !blockRoute.MatchString(item) {
		return item, nil
	}
	var document yaml.Node
	if err := yaml.Unmarshal([]byte(item), &document); err != nil {
		return "", err
	}
	n := document.Content[0]
	if n.Kind == yaml.SequenceNode && len(n.Content) == 1 {
		n = n.Content[0]
	}
	if n.Kind != yaml.MappingNode {
		return "", errors.New("each item holds one route")
	} else if hasTag(n) {
		return "", errors.New("quote each value that starts with '!'")
	}
	return formatRouteMapping(n), nil
}

func hasTag(n *yaml.Node) bool {
	return n.Style&yaml.TaggedStyle != 0 || slices.ContainsFunc(n.Content, hasTag)
}

// decodeRoutes decodes a YAML list of routes, and records the line of each of their settings.
func (d *decoder) decodeRoutes(n *yaml.Node, into reflect.Value, path string) {
	list := []string{}
	for i, item := range resolveAlias(n).Content {
		at := fmt.Sprintf("%s[%d]", path, i)
		d.setOrigin(at, d.originOf(item))
		item = resolveAlias(item)
		switch {
		case item.Kind == yaml.MappingNode:
			d.recordOrigins(item, at, 2)
			for j := 0; j+1 < len(item.Content); j += 2 {
				if key, value := item.Content[j].Value, resolveAlias(item.Content[j+1]); slices.Contains([]string{"from", "to", "else", "key"}, key) {
					for _, name := range append(slices.Clip(value.Content), value) {
						d.refuseBoolean(name, joinKey(at, key))
					}
				}
			}
			list = append(list, formatRouteMapping(item))
		case item.Kind == yaml.ScalarNode && routesHaveTag(item.Value):
			d.addAt(d.originOf(item), at, errTag)
		case item.Kind == yaml.ScalarNode && !isNull(item):
			list = append(list, item.Value)
		default:
			d.addAt(d.originOf(item), path, "wrong type; a route is a string, or a mapping such as {from: sensors/+, to: readings}")
			return
		}
	}
	into.Set(reflect.ValueOf(list))
}

func (d *decoder) recordOrigins(n *yaml.Node, path string, depth int) {
	for i := 0; depth > 0 && n.Kind == yaml.MappingNode && i+1 < len(n.Content); i += 2 {
		key := joinKey(path, n.Content[i].Value)
		d.setOrigin(key, d.originOf(n.Content[i]))
		d.recordOrigins(resolveAlias(n.Content[i+1]), key, depth-1)
	}
}

// splitRoutes splits text, the value of a flag or an environment variable, into routes. ok is true
// only if text is a single route mapping, or a YAML list that contains at least one mapping.
func splitRoutes(text string) (list []string, ok bool) {
	text = strings.TrimSpace(text)
	if looksLikeRouteMapping.MatchString(text) {
		return []string{text}, true
	}
	var document yaml.Node
	if !strings.HasPrefix(text, "[") || yaml.Unmarshal([]byte(text), &document) != nil {
		return nil, false
	}
	for _, item := range document.Content[0].Content {
		if item.Kind == yaml.ScalarNode {
			list = append(list, item.Value)
		} else {
			list, ok = append(list, formatRouteMapping(item)), true
		}
	}
	return list, ok
}

// OutRoutes parses Out and compiles its expressions. It omits invalid routes, which Load reports.
func (c *Connector) OutRoutes() []ConnectorRoute {
	return c.parseOut(newErrorCollector(), "out")
}

// parseOut returns the valid outbound routes, and adds errors for the others to ps.
func (c *Connector) parseOut(ps *errorCollector, key string) (all []ConnectorRoute) {
	for i, item := range c.Out {
		p, before := routeParser{c, ps, fmt.Sprintf("%s[%d]", key, i)}, len(ps.all)
		r := splitRoute(item)
		mapping := parseRouteMapping(item)
		if mapping != nil {
			r = p.parseMapping(mapping)
		} else if looksLikeRouteMapping.MatchString(item) {
			ps.add(p.key, "invalid YAML in the route; quote each value that starts with '#' or contains any of these characters: , [ ] { } ?")
			continue
		} else if err := c.checkRoute(&r); err != nil {
			ps.add(key, fmt.Sprintf("%q: %v", item, err))
		}
		// Check that no earlier route makes this one unreachable. Skip the check for a route in
		// string form, because the topics of an imported Mosquitto bridge can overlap.
		// The routes of a connector that writes tables are always checked.
		if len(ps.all) == before && (mapping != nil || c.writesTables()) {
			p.checkReachable(&r, all)
		}
		if len(ps.all) == before {
			all = append(all, r)
		}
	}
	return all
}

// writesTables reports whether the destination of a route is a table or a measurement.
func (c *Connector) writesTables() bool { return c.Postgres() || c.Format == FormatInflux }

var tableName = regexp.MustCompile(`^([A-Za-z_]\w{0,62}\.)?[A-Za-z_]\w{0,62}$`)

// checkRoute validates the source and destination of an outbound route.
func (c *Connector) checkRoute(r *ConnectorRoute) error {
	if check := c.kind().checkRoute; check != nil {
		return check(c, r)
	}
	return r.checkOut()
}

// checkSource validates the filter of an outbound route whose destination is not a topic.
func (r *ConnectorRoute) checkSource() error {
	r.expandQueueFilter()
	return (&ConnectorRoute{Filter: r.Filter, Topic: r.Filter}).checkOut()
}

func (c *Connector) checkPostgresRoute(r *ConnectorRoute) error {
	err := r.checkSource()
	if err == nil && !tableName.MatchString(r.Topic) {
		err = errors.New("missing or invalid table; write the route as 'FILTER -> TABLE', or set 'to: TABLE'. The name can be TABLE or SCHEMA.TABLE, with the characters A-Z a-z 0-9 _")
	}
	return err
}

func (c *Connector) checkWebhookRoute(r *ConnectorRoute) error {
	if c.Format == FormatNDJSON && r.Topic != r.Filter && r.Transform != nil && len(r.Transform.Columns) > 0 {
		return errors.New("'to' has no effect on an NDJSON route that has 'columns'; remove 'to', or add a column for the topic")
	} else if c.Format != FormatInflux {
		return r.checkOut()
	}
	switch err := r.checkSource(); {
	case err != nil:
		return err
	case r.Transform == nil || len(r.Transform.Columns) == r.Transform.Tags:
		return errors.New("an InfluxDB route needs columns, as in {from: sensors/+, to: climate, columns: {celsius: payload.temperature}}")
	case !isValidName(r.Topic, true) || strings.ContainsAny(r.Topic, "+#"):
		return errors.New("missing or invalid measurement; add 'to: NAME' to the route")
	}
	return nil
}

// isValidName reports whether name is a valid column name. If influx is true, the name must also be
// valid in InfluxDB.
func isValidName(name string, influx bool) bool {
	return name != "" && len(name) < 64 && !strings.ContainsFunc(name, unicode.IsControl) &&
		!(influx && (name[0] == '_' || strings.ContainsAny(name, `\"`)))
}

// routeParser parses one route in mapping form.
type routeParser struct {
	c   *Connector
	ps  *errorCollector
	key string
}

func (p *routeParser) addError(setting, reason string) { p.ps.add(joinKey(p.key, setting), reason) }

// forEachPair calls visit with each key and value of a mapping.
func (p *routeParser) forEachPair(n *yaml.Node, setting string, visit func(key string, value *yaml.Node)) {
	if n.Kind != yaml.MappingNode {
		p.addError(setting, "wrong type; expected a mapping from names to values")
		return
	}
	seen := map[string]bool{}
	for pair := range slices.Chunk(n.Content, 2) {
		if key := pair[0].Value; seen[key] {
			p.addError(joinKey(setting, key), "duplicate key")
		} else {
			seen[key] = true
			visit(key, resolveAlias(pair[1]))
		}
	}
}

func (p *routeParser) parseString(n *yaml.Node, setting string) string {
	if n.Kind != yaml.ScalarNode || strings.TrimSpace(n.Value) == "" {
		p.addError(setting, "expected a string; put the value in quotes if it contains a comma or starts with '#', '[' or '{'")
	}
	return strings.TrimSpace(n.Value)
}

func (p *routeParser) parseColumns(n *yaml.Node, setting string) (list []transform.Column) {
	p.forEachPair(n, setting, func(name string, value *yaml.Node) {
		if !isValidName(name, p.c.Format == FormatInflux) {
			p.addError(joinKey(setting, name), `invalid name; a name must be 1 to 63 bytes long. For InfluxDB, it must not start with _ or contain \ or "`)
		}
		list = append(list, transform.Column{Name: name, Expression: p.parseString(value, joinKey(setting, name))})
	})
	return list
}

func (p *routeParser) parseBool(n *yaml.Node, setting string) *bool {
	if n.Value != "true" && n.Value != "false" {
		p.addError(setting, "must be true or false")
	}
	return new(n.Value == "true")
}

func (p *routeParser) parseMapping(n *yaml.Node) (r ConnectorRoute) {
	t, before := new(RouteTransform), len(p.ps.all)
	var tags, types []transform.Column
	p.forEachPair(n, "", func(key string, value *yaml.Node) {
		texts := map[string]*string{"from": &r.Filter, "to": &r.Topic, "where": &t.Where, "each": &t.Each, "else": &r.Else}
		lists := map[string]*[]transform.Column{"columns": &t.Columns, "tags": &tags, "types": &types}
		switch {
		case (key == "tags" || key == "types") && p.c.Format != FormatInflux:
			p.addError(key, "applies only to connectors with 'format: influx'")
		case key == "key" && !p.c.Postgres():
			p.addError(key, "applies only to PostgreSQL connectors")
		case (key == "else" || key == "retain") && !p.c.Local():
			p.addError(key, "applies only to local routes, whose connector has 'url: local://'")
		case key == "retain":
			r.Retain = p.parseBool(value, key)
		case texts[key] != nil:
			*texts[key] = p.parseString(value, key)
		case lists[key] != nil:
			*lists[key] = p.parseColumns(value, key)
		case key == "key" && value.Kind == yaml.SequenceNode:
			for _, item := range value.Content {
				t.Key = append(t.Key, p.parseString(item, key))
			}
		case key == "key":
			t.Key = []string{p.parseString(value, key)}
		case closestMatch(key, routeKeys) != "":
			p.addError(key, "unknown setting; closest match: "+closestMatch(key, routeKeys))
		default:
			p.addError(key, "unknown setting; valid keys in a route: "+strings.Join(routeKeys, ", "))
		}
	})
	if len(p.ps.all) > before {
		return r
	}
	t.Tags, t.Columns = len(tags), slices.Concat(tags, t.Columns)
	p.checkColumnNames(t, types)
	if t.Where != "" || t.Reshapes() {
		r.Transform = t
		p.compile(t)
	} else if r.Else != "" {
		p.addError("else", "no message can fail this route; add 'where', 'each' or 'columns', or remove 'else'")
	}
	r.Topic = cmp.Or(r.Topic, r.Filter)
	if r.Filter == "" {
		p.addError("from", "missing value; set the topic filter of the route")
	} else if err := p.c.checkRoute(&r); err != nil {
		p.ps.add(p.key, err.Error())
	} else if _, ok := r.sparkplugPrefix(); !ok && t.Program != nil && r.DecodesSparkplug() {
		p.addError("from", "the route reads Sparkplug B variables, so its filter must match topics under spBv1.0/ or $tenants/NAME/spBv1.0/")
	}
	return r
}

var fieldTypes = []string{"float", "integer", "boolean", "string"}

// checkColumnNames validates the settings that refer to columns, and stores the types in t.
func (p *routeParser) checkColumnNames(t *RouteTransform, types []transform.Column) {
	isColumn := func(name string) bool {
		return slices.ContainsFunc(t.Columns[t.Tags:], func(c transform.Column) bool { return c.Name == name })
	}
	for _, name := range t.Key {
		if !isColumn(name) {
			p.addError("key", fmt.Sprintf("%q is not one of the route's columns", name))
		}
	}
	for _, tag := range t.Columns[:t.Tags] {
		if tag.Name == "time" || isColumn(tag.Name) {
			p.addError("tags."+tag.Name, "a tag cannot be named 'time' or have the same name as a column")
		}
	}
	t.Types = map[string]string{}
	for _, declared := range types {
		t.Types[declared.Name] = declared.Expression
		if !isColumn(declared.Name) || declared.Name == "time" {
			p.addError("types."+declared.Name, "cannot declare a type for this name; it must be one of the route's columns other than 'time'")
		} else if !slices.Contains(fieldTypes, declared.Expression) {
			p.addError("types."+declared.Name, fmt.Sprintf("%q is not valid (accepted: %s)", declared.Expression, strings.Join(fieldTypes, ", ")))
		}
	}
}

func (p *routeParser) compile(t *RouteTransform) {
	var problems []*transform.CompileError
	t.Program, problems = transform.Compile(t.Spec)
	for _, e := range problems {
		switch {
		case e.Setting != "columns":
			p.addError(e.Setting, e.Err.Error())
		case e.Column < t.Tags:
			p.addError("tags."+t.Columns[e.Column].Name, e.Err.Error())
		default:
			p.addError("columns."+t.Columns[e.Column].Name, e.Err.Error())
		}
	}
}

// checkReachable reports an error if r can never apply, because an earlier route matches all of its
// messages.
func (p *routeParser) checkReachable(r *ConnectorRoute, earlier []ConnectorRoute) {
	for _, other := range earlier {
		if (!other.isConditional() || other.Else != "") && FilterCovers(other.Filter, r.Filter) {
			p.ps.add(p.key, fmt.Sprintf("this route never applies, because the earlier route for %s takes all of its messages; "+
				"reorder the routes, or use a second connector to send a message to two destinations", other.Filter))
			return
		}
	}
}

// FilterCovers reports whether every topic that matches inner also matches outer.
func FilterCovers(outer, inner string) bool {
	x, y := strings.Split(outer, "/"), strings.Split(inner, "/")
	for i, level := range x {
		if level == "#" {
			return FiltersOverlap(outer, inner)
		} else if i == len(y) || y[i] == "#" || level != "+" && level != y[i] {
			return false
		}
	}
	return len(x) == len(y) && FiltersOverlap(outer, inner)
}
