package mosquitto

import (
	"cmp"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"github.com/millrace-mq/millrace/internal/config/imported"
	"github.com/millrace-mq/millrace/internal/platform/textfile"
)

// converter works in two steps. Reading assigns each option to the block that Mosquitto applies it
// to. Translating then looks options up by name, so their order within a block does not matter.
type converter struct {
	imported.Result
	global    block
	listeners []*listener // the first is the default listener, which has no listener line
	bridges   []*block
	plugins   []*plugin

	mountPoints []*imported.Option // those that have become tenants

	perListener  bool             // the value of per_listener_settings
	securitySeen *imported.Option // the first option whose scope depends on perListener
}

// block holds the options of the whole broker, or of one listener, bridge or plugin.
type block struct {
	start   *imported.Option // the line that begins the block; nil if there is none
	options []*imported.Option
}

// cursor tracks the listener, bridge and plugin that subsequent options belong to. The three are
// independent: a connection line does not end a listener. Each file has its own cursor.
type cursor struct {
	listener *listener
	bridge   *block
	plugin   *plugin
	included bool
}

// Convert reads a mosquitto.conf and the directories that it includes. The error names each line
// that cannot be read or that Millrace cannot enforce.
func Convert(file string) (*imported.Result, error) {
	c := &converter{Result: imported.Result{From: "a mosquitto.conf"}, listeners: []*listener{{}}}
	if err := c.readFile(file, false); err != nil {
		return nil, err
	}
	c.translateGlobal()
	c.translateSecurity(c.translateListeners(), file)
	for _, b := range c.bridges {
		c.translateBridge(b)
	}
	c.reportRest()
	if err := c.Finish(); err != nil {
		return nil, err
	}
	return &c.Result, nil
}

func (c *converter) readFile(file string, included bool) error {
	text, err := textfile.Read(file)
	if err == nil {
		err = textfile.CheckLineBreaks(file, text)
	}
	if err != nil {
		return err
	}
	at := &cursor{listener: c.listeners[0], included: included}
	for i, line := range strings.Split(string(text), "\n") {
		words := strings.Fields(line)
		if len(words) == 0 || words[0][0] == '#' {
			continue
		}
		name := words[0]
		o := c.Add(fmt.Sprintf("%s:%d", file, i+1), name, strings.TrimSpace(strings.TrimSpace(line)[len(name):]))
		if !specs[canonicalName(name)].text && !isPluginOption(name) {
			o.Value = strings.Join(withoutComment(words[1:], name), " ")
		}
		if o.Value == "" {
			o.Refuse("the value is missing")
			continue
		}
		c.assignOption(at, o)
	}
	return nil
}

// withoutComment removes a trailing comment from the words of a value.
func withoutComment(words []string, name string) []string {
	for i, w := range words {
		// A word that begins with # starts a comment. The exception is the first word of a bridge's
		// topic option, where # is an MQTT wildcard.
		if w[0] == '#' && (i > 0 || name != "topic") {
			return words[:i]
		}
	}
	return words
}

// assignOption adds an option to the block that it applies to. An unknown option is added to no
// block, so Result.Finish refuses it.
func (c *converter) assignOption(at *cursor, o *imported.Option) {
	name := canonicalName(o.Name)
	var to *block
	switch scope := specs[name].scope; {
	case name == "include_dir":
		c.readDirectory(at, o)
	case name == "per_listener_settings":
		value := o.TakeBool(false)
		if value != c.perListener && c.securitySeen != nil {
			o.Refuse("this option affects %s, which is set earlier at %s; move per_listener_settings before all security options", c.securitySeen.Name, c.securitySeen.Place)
		}
		c.perListener = value
	case name == "listener":
		at.listener = &listener{block: block{start: o}}
		c.listeners = append(c.listeners, at.listener)
	case name == "connection":
		at.bridge = &block{start: o}
		c.bridges = append(c.bridges, at.bridge)
	case name == "plugin", name == "global_plugin", name == "plugin_load", name == "plugin_use":
		c.assignPlugin(at, o)
	case scope == pluginScope || isPluginOption(name):
		if at.plugin == nil {
			o.Refuse("no plugin line precedes this option in this file; move the option below its 'plugin' line")
			return
		}
		to = &at.plugin.block
	case scope == bridgeScope:
		to = at.bridge
		if to == nil {
			o.Refuse("no connection line precedes this option in this file; move the option below its 'connection' line")
		}
	case scope == globalScope:
		to = &c.global
	case scope == listenerScope:
		to = &at.listener.block
	case scope == defaultListenerScope:
		to = &c.listeners[0].block
	case scope == securityScope:
		to = c.securityBlock(at, o)
	}
	if to != nil {
		to.options = append(to.options, o)
	}
}

// securityBlock returns the block for an option whose scope depends on per_listener_settings.
func (c *converter) securityBlock(at *cursor, o *imported.Option) *block {
	c.securitySeen = cmp.Or(c.securitySeen, o)
	if c.perListener {
		return &at.listener.block
	}
	return &c.global
}

// readDirectory reads the files of an include_dir in Mosquitto's order.
func (c *converter) readDirectory(at *cursor, o *imported.Option) {
	if at.included {
		o.Note("has no effect: Mosquitto follows include_dir only in the main file")
		return
	}
	entries, err := os.ReadDir(o.Take(""))
	if err != nil {
		o.Refuse("%v; make sure that the included files exist on this machine and that your user can read them", err)
	}
	slices.SortFunc(entries, func(a, b os.DirEntry) int { return compareFileNames(a.Name(), b.Name()) })
	for _, e := range entries {
		if name := e.Name(); strings.HasSuffix(name, ".conf") && name != ".conf" {
			if err := c.readFile(filepath.Join(o.Value, name), true); err != nil {
				o.Refuse("%v; make sure that the included files exist on this machine and that your user can read them", err)
			}
		}
	}
}

// compareFileNames orders file names as Mosquitto does, by their first differing byte:
// alphabetically, with upper case before lower case for the same letter.
func compareFileNames(a, b string) int {
	upper := func(c byte) byte {
		if c >= 'a' && c <= 'z' {
			return c - 'a' + 'A'
		}
		return c
	}
	return slices.CompareFunc([]byte(a), []byte(b), func(x, y byte) int { return cmp.Or(cmp.Compare(upper(x), upper(y)), cmp.Compare(x, y)) })
}

// findAll returns the block's options with the given name or one of its aliases.
func (b *block) findAll(name string) (all []*imported.Option) {
	for _, o := range b.options {
		if canonicalName(o.Name) == name {
			all = append(all, o)
		}
	}
	return all
}

// find returns the effective option with the given name, or nil. If the option is repeated, the
// last one applies. Plugin options and options with a free-text value are an exception: repeating
// one with a different value is refused, because Mosquitto would not start with such a file.
func (b *block) find(name string) *imported.Option {
	all := b.findAll(name)
	if len(all) == 0 {
		return nil
	}
	last := all[len(all)-1]
	for _, o := range all[:len(all)-1] {
		switch {
		case o.Handled():
		case o.Value != last.Value && (specs[name].text || isPluginOption(name)):
			o.Refuse("this option is set again at %s; remove one of the two", last.Place)
		default:
			o.Note("replaced by the value at %s", last.Place)
		}
	}
	return last
}
