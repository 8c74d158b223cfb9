package access

import (
	"crypto/x509/pkix"
	"errors"
	"fmt"
	"maps"
	"net"
	"slices"
	"strconv"
	"strings"

	"github.com/millrace-mq/millrace/internal/platform/fairshare"
)

// templateValues holds what placeholders can refer to.
type templateValues struct {
	*ClientIdentity
	password []byte
	op       Operation
	acc      int // mosquitto-go-auth's kind of access
}

// The values of ${acc}.
const accRead, accWrite, accSubscribe = 1, 2, 4

// templateScope is a set of placeholders that are available together.
type templateScope uint8

const (
	ofConnection templateScope = 1 << iota // chosen by the client or given by its network
	ofIdentity                             // verified by the login or the TLS handshake
	ofLoginResult
	ofPassword
	ofOperation
	ofAcc

	atLogin    = ofConnection | ofIdentity
	afterLogin = atLogin | ofLoginResult
)

type placeholder struct {
	scope templateScope
	value func(*templateValues) string
}

// placeholders uses the names of EMQX 5 where it has one.
var placeholders = map[string]placeholder{
	"clientid":   {ofConnection, func(v *templateValues) string { return v.ClientID }},
	"proto_name": {ofConnection, func(*templateValues) string { return "MQTT" }},
	"peerhost": {ofConnection, func(v *templateValues) string {
		if a := fairshare.AddressOf(v.Remote); a.IsValid() {
			return a.String()
		}
		return ""
	}},
	"peerport": {ofConnection, func(v *templateValues) string {
		if a, ok := v.Remote.(*net.TCPAddr); ok {
			return strconv.Itoa(a.Port)
		}
		return ""
	}},
	"username":          {ofIdentity, func(v *templateValues) string { return v.User }},
	"listener":          {ofIdentity, func(v *templateValues) string { return v.Listener }},
	"cert_subject":      fromSubject(pkix.Name.String),
	"cert_common_name":  fromSubject(commonName),
	"cert_organization": fromSubject(func(n pkix.Name) string { return first(n.Organization) }),
	"cert_unit":         fromSubject(func(n pkix.Name) string { return first(n.OrganizationalUnit) }),
	"tenant":            {ofLoginResult, func(v *templateValues) string { return string(v.Tenant) }},
	"password":          {ofPassword, func(v *templateValues) string { return string(v.password) }},
	"topic":             {ofOperation, (*templateValues).requestedTopic},
	"qos":               {ofOperation, func(v *templateValues) string { return strconv.Itoa(int(v.op.QoS)) }},
	"retain":            {ofOperation, func(v *templateValues) string { return strconv.FormatBool(v.op.Retain) }},
	"action":            byAction("publish", "subscribe"),
	"access":            byAction("2", "1"),
	"acc":               {ofAcc, func(v *templateValues) string { return strconv.Itoa(v.acc) }},
}

func fromSubject(field func(pkix.Name) string) placeholder {
	return placeholder{ofIdentity, func(v *templateValues) string {
		if leaf := v.Certificate(); leaf != nil {
			return field(leaf.Subject)
		}
		return ""
	}}
}

func byAction(publish, subscribe string) placeholder {
	return placeholder{ofOperation, func(v *templateValues) string {
		if v.op.isPublish() {
			return publish
		}
		return subscribe
	}}
}

var usernameSlot = slot{placeholders["username"], "username"}

const attributePrefix = "client_attrs."

// template is text with placeholders of the form ${name}. Values are never scanned for further
// placeholders.
type template struct {
	texts []string // before, between and after the placeholders
	slots []slot
}

// slot is one use of a placeholder.
type slot struct {
	placeholder
	name string
}

// parseTemplate returns an error for a placeholder outside scope. The error does not quote the
// text, which may be secret.
func parseTemplate(text string, scope templateScope) (t template, err error) {
	for {
		before, rest, found := strings.Cut(text, "${")
		t.texts = append(t.texts, before)
		if !found {
			return t, nil
		}
		name, after, closed := strings.Cut(rest, "}")
		if !closed {
			return t, errors.New("a placeholder lacks its closing brace")
		}
		p := placeholders[name]
		if attribute, ok := strings.CutPrefix(name, attributePrefix); ok {
			p = placeholder{ofLoginResult, func(v *templateValues) string { return v.Attributes[attribute] }}
		}
		if p.scope&scope == 0 {
			names := slices.DeleteFunc(slices.Sorted(maps.Keys(placeholders)), func(n string) bool { return placeholders[n].scope&scope == 0 })
			if scope&ofLoginResult != 0 {
				names = append(names, attributePrefix+"NAME")
			}
			return t, fmt.Errorf("the placeholder ${%s} is not available here; use one of %s", name, strings.Join(names, ", "))
		}
		t.slots, text = append(t.slots, slot{p, name}), after
	}
}

// expand returns the text with its values, each of which it passes through escape if that is not
// nil.
func (t template) expand(v *templateValues, escape func(string) string) (text string) {
	for i, before := range t.texts {
		text += before
		if i == len(t.slots) {
			break
		} else if escape == nil {
			text += t.slots[i].value(v)
		} else {
			text += escape(t.slots[i].value(v))
		}
	}
	return text
}

// lacksValue reports whether a placeholder is empty for this client.
func (t template) lacksValue(v *templateValues) bool {
	return slices.ContainsFunc(t.slots, func(p slot) bool { return p.value(v) == "" })
}

func usesAcc(slots []slot) bool {
	return slices.ContainsFunc(slots, func(p slot) bool { return p.scope == ofAcc })
}
