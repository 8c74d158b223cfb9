package config

import (
	"bufio"
	"fmt"
	"io"
	"reflect"
	"strings"
)

// referenceHead is the introduction of the configuration reference.
const referenceHead = `# Configuration

<!-- Generated from internal/config by "make docs". Change the comments there. -->

This page lists every setting, with its default and accepted values.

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

## Node settings and cluster settings

The column "Scope" says where a setting belongs, and whether a change needs a restart.

| Scope | On a standalone node | In a cluster |
| --- | --- | --- |
| node | Edit the file, then reload or restart. | The same, on each node. |
| cluster | The same. | Run ` + "`millrace config apply FILE`" + `. All nodes get the change. |

See [Change the configuration](../operations/configuration.md). Values that a client received in its CONNACK stay in effect until it reconnects.

## Empty values and secrets

An empty value is an error, unless the description gives it a meaning after "Empty:". Write an empty list as ` + "`[]`" + `.

A token, a secret or a URL can be a reference, ` + "`${file:PATH}`" + ` or ` + "`${env:NAME}`" + `, which each node resolves.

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
	out.WriteString(referenceHead)
	for _, f := range fields(reflect.ValueOf(Default()).Elem()) {
		fmt.Fprintf(out, "\n## %s\n\n%s\n", f.key, markdownEscaper.Replace(f.doc))
		if f.inherit(schemaField{}); f.value.Kind() == reflect.Map {
			f.value = Default().newEntry(f.value.Type().Elem())
			fmt.Fprintf(out, "\n%s Each entry has these settings:\n", map[string]string{"listeners": "The default is one listener, `mqtt`, of type mqtt.", "quotas": "No quota is configured by default.", "connectors": "No connector is configured by default."}[f.key])
		}
		out.WriteString("\n| Setting | Scope | Default | Accepted values | Description |\n| --- | --- | --- | --- | --- |\n")
		referenceRows(out, f, "")
	}
	return out.Flush()
}

// markdownEscaper escapes a field comment for a Markdown table, where | would end the cell and
// <name> would be hidden as an HTML tag.
var markdownEscaper = strings.NewReplacer("|", `\|`, "<", `\<`)

func referenceRows(out *bufio.Writer, section schemaField, above string) {
	for _, f := range fields(section.value) {
		f.inherit(section)
		scope := f.scope()
		if !f.isReloadable {
			scope += ", restart"
		}
		if f.value.Kind() == reflect.Struct {
			referenceRows(out, f, joinKey(above, f.key))
			continue
		}
		if f.value.Type() == reflect.TypeFor[map[string]HistoryTopics]() {
			fmt.Fprintf(out, "| `%s.NAME` | %s | | the settings below | %s |\n", joinKey(above, f.key), scope, markdownEscaper.Replace(f.doc))
			f.value = Default().newEntry(f.value.Type().Elem())
			referenceRows(out, f, joinKey(above, f.key)+".NAME")
			continue
		}
		if f.value.Kind() == reflect.Map {
			fmt.Fprintf(out, "| `%s.NAME` | %s | | the settings of `defaults` | %s |\n", joinKey(above, f.key), scope, markdownEscaper.Replace(f.doc))
			continue
		}
		value := format(f.value)
		if value != "" && value != "[]" {
			value = "`" + value + "`"
		} else {
			value = ""
		}
		fmt.Fprintf(out, "| `%s` | %s | %s | %s | %s |\n", joinKey(above, f.key), scope, value, f.accepted(), markdownEscaper.Replace(f.doc))
	}
}
