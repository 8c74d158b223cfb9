package config

import (
	"cmp"
	"slices"
	"strings"
)

// A ConnectorForm describes the form for one kind of connector, or for a variant of one.
type ConnectorForm struct {
	Name    string            `json:"name"`
	Label   string            `json:"label"`
	Help    string            `json:"help"`
	Schemes []string          `json:"schemes" doc:"URL schemes that select this kind."`
	Fixed   map[string]string `json:"fixed,omitempty" doc:"Settings that always have these values, and have no field."`
	Fields  []FormField       `json:"fields" doc:"The settings that apply to this kind. Their keys are relative to the connector."`
}

// A FormField is a setting in a ConnectorForm.
type FormField struct {
	Description
	Essential bool     `json:"essential,omitempty" doc:"Whether most connectors of this kind need the setting."`
	Separator string   `json:"separator,omitempty" doc:"Text between the two parts of a list item."`
	Parts     []string `json:"parts,omitempty" doc:"Labels of those parts."`
}

// formLayout holds what the schema's tags cannot say, because it depends on the kind.
type formLayout struct {
	name, label, help string
	fixed             map[string]string
	essential         []essentialField // in the order of the form
	unused            []string         // keys that the kind accepts, but that have no useful effect
}

// essentialField names a setting. Its other fields replace those of the schema if they are set.
type essentialField struct {
	key, example, help string
	parts              []string
}

const localFilter = "Local topic filter"

var (
	bridgeForm = formLayout{
		name: KindBridge, label: "MQTT bridge", help: "Exchange messages with a broker.",
		essential: []essentialField{
			{key: "url", example: "mqtts://broker.example.com:8883", help: "Use mqtts:// or wss:// for TLS, otherwise mqtt:// or ws://."},
			{key: "out", example: "sensors/# -> site7/sensors/#", parts: []string{localFilter, "Remote topic (optional)"}},
			{key: "in", example: "site7/commands/# -> commands/#", parts: []string{"Remote topic filter", "Local topic (optional)"}},
			{key: "username"}, {key: "password_file"},
		},
	}
	webhookForm = formLayout{
		name: KindWebhook, label: "Webhook", help: "Send messages as HTTP requests.",
		essential: []essentialField{
			{key: "url", example: "https://api.example.com/mqtt", help: "The endpoint that receives the POST requests."},
			{key: "out", example: "sensors/# -> site7/sensors/#", parts: []string{localFilter, "Topic in the request (optional)"}},
			{key: "headers"}, {key: "secret_file"},
		},
	}
	influxForm = formLayout{
		name: FormatInflux, label: "InfluxDB", help: "Write message fields as time series points.",
		fixed: map[string]string{"format": FormatInflux}, unused: []string{"secret_file"},
		essential: []essentialField{
			{key: "url", example: "https://influx.example.com:8086/api/v2/write?org=acme&bucket=iot", help: "The write endpoint, with the bucket or database."},
			{key: "out", example: "{from: sensors/+, to: climate, columns: {celsius: payload.temperature}}", help: "Each route names a topic filter, a measurement and its fields."},
			{key: "header_files", help: "For a token, name a file on each node that contains Token, a space and the token."},
		},
	}
	kafkaForm = formLayout{
		name: KindKafka, label: "Kafka", help: "Produce to and consume from Kafka topics.",
		essential: []essentialField{
			{key: "url", example: "kafka://kafka1:9092,kafka2:9092", help: "The bootstrap brokers. Use kafkas:// for TLS."},
			{key: "out", example: "sensors/# -> telemetry", parts: []string{localFilter, "Kafka topic"}},
			{key: "in", example: "device-commands -> commands/%{key}", parts: []string{"Kafka topic", "Local topic"}},
			{key: "username"}, {key: "password_file"},
		},
	}
	postgresForm = formLayout{
		name: KindPostgres, label: "PostgreSQL", help: "Insert messages as table rows, exactly once.",
		unused: []string{"exactly_once"},
		essential: []essentialField{
			{key: "url", example: "postgres://db.example.com:5432/iot?sslmode=verify-full", help: "The host, port and database. A remote host needs sslmode."},
			{key: "out", example: "sensors/# -> messages", help: "The connector creates a missing table.", parts: []string{localFilter, "Table"}},
			{key: "username"}, {key: "password_file"},
		},
	}
	programForm = formLayout{
		name: KindProgram, label: "Program", help: "Pass messages to a program on the node.",
		essential: []essentialField{
			{key: "url", example: "exec:///usr/local/bin/store", help: "exec:// followed by the absolute path of the program on each node."},
			{key: "out", example: "sensors/# -> site7/sensors/#", parts: []string{localFilter, "Topic for the program (optional)"}},
		},
	}
	localForm = formLayout{
		name: KindLocal, label: "Local routes", help: "Republish messages on other topics.",
		fixed: map[string]string{"url": "local://"},
		essential: []essentialField{
			{key: "out", example: "legacy/# -> sensors/#", help: "Messages that match a topic filter are republished.", parts: []string{localFilter, "New topic"}},
		},
	}
)

// ConnectorForms returns the forms of all kinds. The essential fields of a form come first.
func ConnectorForms() (all []ConnectorForm) {
	var fields []FormField
	forEachSetting(func(key string, f schemaField) {
		if key, ok := strings.CutPrefix(key, ConnectorFeature("*.")); ok {
			fields = append(fields, f.describeForForm(key))
		}
	})
	for _, kind := range connectorKinds {
		for _, layout := range kind.forms {
			all = append(all, layout.build(&kind, fields))
		}
	}
	return all
}

func (f schemaField) describeForForm(key string) FormField {
	field := FormField{Description: f.describe(key)}
	field.Common = false
	if f.tag.Get("pairs") != "" {
		field.Separator, field.Parts = ": ", []string{"Name", "Value"}
		if f.tag.Get("file") != "" {
			field.Parts[1] = "File"
		}
	}
	return field
}

func (l *formLayout) build(kind *connectorKind, fields []FormField) ConnectorForm {
	form := ConnectorForm{Name: l.name, Label: l.label, Help: l.help, Schemes: kind.schemes, Fixed: l.fixed}
	rest := slices.DeleteFunc(slices.Clone(fields), func(f FormField) bool {
		return !kind.accepts(f.Key) || l.fixed[f.Key] != "" || slices.Contains(l.unused, f.Key)
	})
	for _, e := range l.essential {
		at := slices.IndexFunc(rest, func(f FormField) bool { return f.Key == e.key })
		f := rest[at]
		f.Essential, f.Example, f.Help = true, cmp.Or(e.example, f.Example), cmp.Or(e.help, f.Help)
		if e.parts != nil {
			f.Separator, f.Parts = " -> ", e.parts
		}
		form.Fields, rest = append(form.Fields, f), slices.Delete(rest, at, at+1)
	}
	form.Fields = append(form.Fields, rest...)
	return form
}

// accepts reports whether some connector of this kind may have the setting.
func (k *connectorKind) accepts(key string) bool {
	switch {
	case isWithin(key, "tls"):
		return len(k.tlsSchemes) > 0
	case key == "exactly_once":
		return k.duplicateHint == ""
	}
	return slices.Contains(k.settings, key) || !slices.ContainsFunc(connectorKinds, func(other connectorKind) bool { return slices.Contains(other.settings, key) })
}
