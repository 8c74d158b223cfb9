package config

import (
	"bufio"
	"fmt"
	"io"
	"reflect"
	"strings"
)

const referenceHead = `# Configuration

<!-- Generated from internal/config by "make docs". Change the comments there. -->

Every setting of a node, with its default. ` + "`millrace config print --defaults`" + ` writes the same as a commented file to start
from, ` + "`millrace config check -c FILE`" + ` checks one, ` + "`millrace config print -c FILE`" + ` shows what would count.

## Where settings come from

Each of these counts above the ones before it:

1. the defaults below;
2. one YAML file: ` + "`millrace serve -c FILE`" + `, or the variable ` + "`MILLRACE_CONFIG`" + `;
3. the environment: ` + "`MILLRACE_SECTION__KEY`" + `, two underscores for each dot: ` + "`MILLRACE_LIMITS__MAX_PACKET_SIZE=4MiB`" + `,
   ` + "`MILLRACE_LISTENERS__TLS__ADDRESS=:8883`" + `. A secret may stay in a file of its own: ` + "`MILLRACE_ADMIN__TOKEN_FILE=/run/secrets/token`" + `;
4. flags: ` + "`--set section.key=value`" + `, and the short forms ` + "`--mqtt ADDR`, `--ws ADDR`, `--admin ADDR`, `--data DIR`" + `.

A file that has the section ` + "`listeners`" + ` replaces the default listener; the environment and flags add to what is there. A listener is
removed with ` + "`off`" + ` in place of its settings: ` + "`--set listeners.mqtt=off`" + `.

Nothing is guessed. An unknown setting, a value of another type or out of range is an error, all of them are reported at once, each
with its place, and the node does not start:

    millrace.yaml:12: limits.max_packt_size: no such setting; nearest: max_packet_size

A variable that looks like a setting and is none, for instance with one underscore in place of two, is an error too.

## While a node runs

` + "`kill -HUP`" + ` has a node read its certificates, its file and the environment again. These settings hold from then on: ` + "RELOADED" + `.
What a client was told when it connected holds for it until it connects again. Of every other setting that has changed the log says that it needs a restart. When something is
wrong with the file, the log says what and in which line, and all settings stay as they were.

Durations are written ` + "`500ms`, `10s`, `5m`, `12h` or `7d`, sizes `512`, `64KiB` or `1MiB` (`kB`, `MB` and `GB`" + ` are powers of 1000).

## Examples

TLS beside plain TCP, and WebSocket for browsers:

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

Devices with certificates of their own:

    listeners:
      devices:
        type: mqtts
        tls:
          cert: /etc/millrace/cert.pem
          key: /etc/millrace/key.pem
          client_ca: /etc/millrace/devices-ca.pem
          client_auth: require
          min_version: "1.3"
`

// WriteReference writes the reference page, Markdown.
func WriteReference(w io.Writer) error {
	out := bufio.NewWriter(w) // keeps the first error for Flush
	out.WriteString(strings.Replace(referenceHead, "RELOADED", reloadedSettings(), 1))
	for _, f := range fields(reflect.ValueOf(Default()).Elem()) {
		fmt.Fprintf(out, "\n## %s\n\n%s\n", f.key, inMarkdown.Replace(f.doc))
		v := f.value
		if v.Kind() == reflect.Map {
			v = Default().newEntry(v.Type().Elem())
			fmt.Fprintf(out, "\n%s Each has:\n", map[string]string{"listeners": "The default is one listener, `mqtt`, of type mqtt.", "quotas": "There is none by default."}[f.key])
		}
		out.WriteString("\n| setting | default | accepted | |\n| --- | --- | --- | --- |\n")
		referenceRows(out, v, "")
	}
	return out.Flush()
}

// reloadedSettings names the settings that a running node takes over: those of limits by their
// exceptions.
func reloadedSettings() string {
	words, except := []string{"`limits.*`"}, []string(nil)
	everySetting(func(key string, f schemaField) {
		reloaded, limit := f.tag.Get("reload") != "", strings.HasPrefix(key, "limits.")
		if limit && !reloaded {
			except = append(except, "`"+key+"`")
		} else if reloaded && !limit {
			words = append(words, "`"+key+"`")
		}
	})
	if len(except) > 0 {
		words[0] += " (but " + strings.Join(except, ", ") + ")"
	}
	return strings.Join(words, ", ") + " and `connectors`"
}

// inMarkdown has a text say what it says in Go: <name> would be taken for HTML, and not be shown.
var inMarkdown = strings.NewReplacer("|", `\|`, "<", `\<`)

func referenceRows(out *bufio.Writer, v reflect.Value, above string) {
	for _, f := range fields(v) {
		if f.value.Kind() == reflect.Struct {
			referenceRows(out, f.value, join(above, f.key))
			continue
		}
		if f.value.Type() == reflect.TypeFor[map[string]HistoryTopics]() {
			fmt.Fprintf(out, "| `%s.NAME` | | the settings below | %s |\n", join(above, f.key), inMarkdown.Replace(f.doc))
			referenceRows(out, Default().newEntry(f.value.Type().Elem()), join(above, f.key)+".NAME")
			continue
		}
		if f.value.Kind() == reflect.Map {
			fmt.Fprintf(out, "| `%s.NAME` | | the settings of `defaults` | %s |\n", join(above, f.key), inMarkdown.Replace(f.doc))
			continue
		}
		value := format(f.value)
		if value != "" && value != "[]" {
			value = "`" + value + "`"
		} else {
			value = ""
		}
		fmt.Fprintf(out, "| `%s` | %s | %s | %s |\n", join(above, f.key), value, f.accepted(), inMarkdown.Replace(f.doc))
	}
}
