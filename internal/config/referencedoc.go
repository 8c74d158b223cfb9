package config

import (
	"bufio"
	"fmt"
	"io"
	"reflect"
	"strings"
)

// referenceHead is the introduction of the configuration reference. WriteReference replaces
// RELOADED with the list of reloadable settings.
const referenceHead = `# Configuration

<!-- Generated from internal/config by "make docs". Change the comments there. -->

This page lists every setting of a node, with its default and accepted values.

- ` + "`millrace config print --defaults`" + ` prints the defaults as a commented YAML file that you can edit.
- ` + "`millrace config check -c FILE`" + ` validates a configuration file.
- ` + "`millrace config print -c FILE`" + ` prints the effective configuration.

## Configuration sources

Each source overrides the previous ones:

1. The defaults listed on this page.
2. One YAML file, passed with ` + "`millrace serve -c FILE`" + ` or in the variable ` + "`MILLRACE_CONFIG`" + `.
3. Environment variables named ` + "`MILLRACE_SECTION__KEY`" + `, with two underscores for each dot:
   ` + "`MILLRACE_LIMITS__MAX_PACKET_SIZE=4MiB`" + `, ` + "`MILLRACE_LISTENERS__TLS__ADDRESS=:8883`" + `.
   To read a secret from a file, append ` + "`_FILE`" + `: ` + "`MILLRACE_ADMIN__TOKEN_FILE=/run/secrets/token`" + `.
4. Flags: ` + "`--set section.key=value`" + `, and the shortcuts ` + "`--mqtt ADDR`" + `, ` + "`--ws ADDR`" + `, ` + "`--admin ADDR`" + ` and ` + "`--data DIR`" + `.

If the file has a ` + "`listeners`" + ` section, it replaces the default listener. Environment variables and flags add to the existing listeners.
To remove a listener, set it to ` + "`off`" + `: ` + "`--set listeners.mqtt=off`" + `.

Write durations as ` + "`500ms`" + `, ` + "`10s`" + `, ` + "`5m`" + `, ` + "`12h`" + ` or ` + "`7d`" + `. Write sizes as ` + "`512`" + `, ` + "`64KiB`" + ` or ` + "`1MiB`" + `; the units ` + "`kB`" + `, ` + "`MB`" + ` and ` + "`GB`" + ` are powers of 1000.

## Validation

An unknown setting, a wrong type or an out-of-range value prevents the node from starting. All errors are reported at once, each
with its location:

` + "```text" + `
millrace.yaml:12: limits.max_packt_size: unknown setting; closest match: max_packet_size
` + "```" + `

An environment variable that looks like a misspelled setting, for example with one underscore instead of two, is also an error.

## Reloading the configuration

On SIGHUP (` + "`kill -HUP`" + `), a node reloads its certificates, its configuration file and the environment. These settings take effect
without a restart: RELOADED.

Values that a client received in its CONNACK stay in effect until it reconnects. If any other setting has changed, the node logs that it
requires a restart. If the file is invalid, the node logs the error with its line number and keeps all current settings.

## Examples

Plain TCP, TLS, and WebSocket for browsers:

` + "```yaml" + `
listeners:
  mqtt:
    type: mqtt
  tls:
    type: mqtts
    tls:
      cert: /etc/millrace/cert.pem
      key: /etc/millrace/key.pem
  web:
    type: ws
    allowed_origins: ["https://app.example.com"]
` + "```" + `

Mutual TLS (mTLS), where every device must present a client certificate:

` + "```yaml" + `
listeners:
  devices:
    type: mqtts
    tls:
      cert: /etc/millrace/cert.pem
      key: /etc/millrace/key.pem
      client_ca: /etc/millrace/devices-ca.pem
      client_auth: require
      min_version: "1.3"
` + "```" + `
`

// WriteReference writes the configuration reference, docs/reference/configuration.md, as Markdown.
func WriteReference(w io.Writer) error {
	out := bufio.NewWriter(w) // write errors are sticky and returned by Flush
	out.WriteString(strings.Replace(referenceHead, "RELOADED", reloadableSettings(), 1))
	for _, f := range fields(reflect.ValueOf(Default()).Elem()) {
		fmt.Fprintf(out, "\n## %s\n\n%s\n", f.key, markdownEscaper.Replace(f.doc))
		v := f.value
		if v.Kind() == reflect.Map {
			v = Default().newEntry(v.Type().Elem())
			fmt.Fprintf(out, "\n%s Each entry has these settings:\n", map[string]string{"listeners": "The default is one listener, `mqtt`, of type mqtt.", "quotas": "No quota is configured by default.", "connectors": "No connector is configured by default."}[f.key])
		}
		out.WriteString("\n| Setting | Default | Accepted values | Description |\n| --- | --- | --- | --- |\n")
		referenceRows(out, v, "")
	}
	return out.Flush()
}

// reloadableSettings returns a Markdown list of the settings that a reload applies. The limits
// section is abbreviated to limits.* and its exceptions.
func reloadableSettings() string {
	words, except := []string{"`limits.*`"}, []string(nil)
	forEachSetting(func(key string, f schemaField) {
		reloaded, limit := f.tag.Get("reload") != "", strings.HasPrefix(key, "limits.")
		if limit && !reloaded {
			except = append(except, "`"+key+"`")
		} else if reloaded && !limit {
			words = append(words, "`"+key+"`")
		}
	})
	if len(except) > 0 {
		words[0] += " (except " + strings.Join(except, ", ") + ")"
	}
	// Add the maps that are reloaded as a whole. forEachSetting does not report the reload tag of a
	// map.
	for _, f := range fields(reflect.ValueOf(Default()).Elem()) {
		if f.value.Kind() == reflect.Map && f.tag.Get("reload") != "" {
			words = append(words, "`"+f.key+"`")
		}
	}
	last := len(words) - 1
	return strings.Join(words[:last], ", ") + " and " + words[last]
}

// markdownEscaper escapes a field comment for a Markdown table, where | would end the cell and
// <name> would be hidden as an HTML tag.
var markdownEscaper = strings.NewReplacer("|", `\|`, "<", `\<`)

func referenceRows(out *bufio.Writer, v reflect.Value, above string) {
	for _, f := range fields(v) {
		if f.value.Kind() == reflect.Struct {
			referenceRows(out, f.value, joinKey(above, f.key))
			continue
		}
		if f.value.Type() == reflect.TypeFor[map[string]HistoryTopics]() {
			fmt.Fprintf(out, "| `%s.NAME` | | the settings below | %s |\n", joinKey(above, f.key), markdownEscaper.Replace(f.doc))
			referenceRows(out, Default().newEntry(f.value.Type().Elem()), joinKey(above, f.key)+".NAME")
			continue
		}
		if f.value.Kind() == reflect.Map {
			fmt.Fprintf(out, "| `%s.NAME` | | the settings of `defaults` | %s |\n", joinKey(above, f.key), markdownEscaper.Replace(f.doc))
			continue
		}
		value := format(f.value)
		if value != "" && value != "[]" {
			value = "`" + value + "`"
		} else {
			value = ""
		}
		fmt.Fprintf(out, "| `%s` | %s | %s | %s |\n", joinKey(above, f.key), value, f.accepted(), markdownEscaper.Replace(f.doc))
	}
}
