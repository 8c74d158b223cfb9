package config

import (
	"bytes"
	"slices"
	"strings"
	"testing"
)

const routesExample = `connectors:
  db:
    url: postgres://db/iot
    out:
      - from: zigbee2mqtt/+
        to: climate
        where: >
          payload.temperature != nil &&
            levels[1] not in ["bridge", 'a#b']
        key: [room]
        columns: {time: time, room: "levels[1]", "on": true}
      - "# -> messages"
`

func TestRouteMappingsSurvivePrinting(t *testing.T) {
	c, err := Parse("a.yaml", []byte(routesExample))
	if err != nil {
		t.Fatal(err)
	}
	k := c.Connectors["db"]
	if r := k.OutRoutes(); len(r) != 2 || r[0].Topic != "climate" || len(r[0].Transform.Columns) != 3 || r[1].Transform != nil {
		t.Fatalf("unexpected routes %+v", r)
	}
	var printed bytes.Buffer
	if err := c.WriteYAML(&printed, false); err != nil {
		t.Fatal(err)
	}
	again, err := Parse("b.yaml", printed.Bytes())
	if err != nil || !slices.Equal(again.Connectors["db"].Out, k.Out) {
		t.Errorf("%v after printing %q as\n%s", err, k.Out, &printed)
	}
	if edited, err := k.WithRoutes("routes", FormatRoutes(k.Out)); err != nil || !slices.Equal(edited.Out, k.Out) {
		t.Errorf("%v after formatting %q as\n%s", err, k.Out, FormatRoutes(k.Out))
	}
}

func TestRouteErrorsHaveLineNumbers(t *testing.T) {
	for _, c := range []struct{ old, new, want string }{
		{"!= nil", "!== nil", "a.yaml:7: connectors.db.out[0].where: unexpected token"},
		{`"levels[1]"`, "room", "a.yaml:11: connectors.db.out[0].columns.room: unknown name room"},
		{`"on": true`, "room: 1", "a.yaml:11: connectors.db.out[0].columns.room: duplicate key"},
		{`"on": true`, "on: ", "a.yaml:11: connectors.db.out[0].columns.on: expected a string"},
		{"key: [room]", "key: [house]", `a.yaml:10: connectors.db.out[0].key: "house" is not one of`},
		{"key:", "tags:", "a.yaml:10: connectors.db.out[0].tags: applies only to connectors with 'format: influx'"},
		{"where:", "were:", "a.yaml:7: connectors.db.out[0].were: unknown setting; closest match: where"},
		{"to: climate", "to: a b", "a.yaml:5: connectors.db.out[0]: missing or invalid table"},
		{"from: zigbee2mqtt/+", "from: #", "a.yaml:5: connectors.db.out[0].from: expected a string; put the value in quotes"},
		{"# -> messages", "#", "a.yaml:4: connectors.db.out: \"#\": missing or invalid table"},
		{"    out:\n", "    out:\n      - zigbee2mqtt/# -> all\n", "a.yaml:6: connectors.db.out[1]: this route never applies"},
		{"db/iot", "u:secret@db/iot\n    username: u", "a.yaml:3: connectors.db.url: credentials are set both in the URL"},
		{"db/iot", "db/iot?sslmode=disable\n    tls: {ca: ca.pem}", "conflicts with sslmode=disable"},
		{"db/iot", "db/iot\n    format: influx", "connectors.db.format: applies only to webhooks"},
		{"postgres://db/iot", "http://db/write?precision=s\n    format: influx", "remove the 'precision' parameter"},
		{"postgres://db/iot", "http://db/write\n    format: influx", "an InfluxDB route needs columns"},
	} {
		_, err := Parse("a.yaml", []byte(strings.Replace(routesExample, c.old, c.new, 1)))
		if err == nil || !strings.Contains(err.Error(), c.want) || strings.Contains(err.Error(), "secret") {
			t.Errorf("%s: got %v, want %s", c.new, err, c.want)
		}
	}
}

func TestTableMayHaveTheNameOfItsTopic(t *testing.T) {
	if _, err := Parse("a.yaml", []byte("connectors: {db: {url: 'postgres://db', out: [telemetry -> telemetry]}}")); err != nil {
		t.Error(err)
	}
}

func TestRouteMappingsInTheEnvironment(t *testing.T) {
	for value, want := range map[string]int{"{from: a, where: 'qos in [1, 2]'}": 1, "[{from: a, where: retain}, b -> c]": 2, "{a}/#,b": 2} {
		c, err := Load(Source{Env: []string{"MILLRACE_CONNECTORS__FAR__URL=mqtt://far", "MILLRACE_CONNECTORS__FAR__OUT=" + value}})
		if err != nil || len(c.Connectors["far"].Out) != want {
			t.Errorf("%s: %v, want %d routes", value, err, want)
		}
	}
}
