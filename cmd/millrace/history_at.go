package main

import (
	"cmp"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/millrace-mq/millrace/internal/history"
	"github.com/millrace-mq/millrace/internal/node/adminapi"
	"github.com/millrace-mq/millrace/topic"
)

// historyAt prints the last message on each topic that matches filter, as of the given time.
func (a *adminCommand) historyAt(filter string, at *pastTimeFlag) error {
	if err := topic.ValidateFilter([]byte(filter), 0); err != nil {
		return fmt.Errorf("filter %q: %w", filter, err)
	}
	v := url.Values{"at": {at.String()}, "limit": {"1000"}}
	// Query only the topics under the filter's leading levels that have no wildcard. The filter
	// "a/#" also matches the topic "a", which is not under "a/". The last level before "#" is
	// therefore left out of the prefix.
	fixed, _, _ := strings.Cut(strings.TrimSuffix(filter, "/#"), "+")
	if under := fixed[:strings.LastIndex(fixed, "/")+1]; under != "" {
		v.Set("under", under)
	}
	if !strings.ContainsAny(filter, "+#") {
		v.Set("topic", filter)
	}
	var gaps []adminapi.Gap
	for {
		var tree adminapi.TopicTree
		err := a.call(a.ctx, http.MethodGet, "/api/v1/history/topics?"+v.Encode(), nil, &tree)
		if f, ok := errors.AsType[*apiError](err); ok && f.Code == "indexing" {
			fmt.Fprintln(a.errs, "millrace:", err)
			continue
		}
		for i := 0; i < len(tree.Items) && err == nil; i++ {
			err = a.printLast(filter, &tree.Items[i])
		}
		gaps = append(gaps, tree.Gaps...)
		if err != nil || tree.Next == "" {
			a.warnAboutValues(gaps)
			return err
		}
		v.Set("after", tree.Next)
	}
}

// printLast prints the last message of t if the topic matches filter. It fetches the message
// separately if the topic listing omitted its payload.
func (a *adminCommand) printLast(filter string, t *adminapi.PastTopic) error {
	switch {
	case !topic.Match([]byte(filter), []byte(t.Topic)):
		return nil
	case t.Unknown != "" || t.Expired:
		return a.printNoValue(t.Topic, t.Unknown)
	case t.Message == nil:
		return nil
	case t.Omitted == 0:
		return a.printMessages([]adminapi.PastMessage{*t.Message})
	}
	path, v := "/api/v1/history/retained?", url.Values{"filter": {t.Topic}}
	if t.Message.Time != "" {
		path = "/api/v1/history/messages?"
		v.Set("since", t.Message.Time)
		v.Set("until", adminapi.Date(parseAPITime(t.Message.Time).Add(time.Millisecond)))
		v.Set("order", "newest")
		v.Set("limit", "1")
	}
	var page adminapi.Page[adminapi.PastMessage]
	if err := a.call(a.ctx, http.MethodGet, path+v.Encode(), nil, &page); err != nil {
		return err
	}
	return a.printMessages(page.Items)
}

// printRetained prints the current retained messages that match filter. The node returns them
// unsorted, and there can be millions, so it sorts only as many as it may buffer.
func (a *adminCommand) printRetained(filter string) error {
	const maxBuffered = 16 << 20
	var buffered []adminapi.PastMessage
	size := 0
	flush := func() error {
		slices.SortFunc(buffered, func(a, b adminapi.PastMessage) int { return strings.Compare(a.Topic, b.Topic) })
		err := a.printMessages(buffered)
		buffered, size = buffered[:0], 0
		return err
	}
	// Payloads are the default. The parameter makes a node that cannot list them refuse the
	// request, because its answer would look like messages with empty payloads.
	v := url.Values{"filter": {filter}, "limit": {"1000"}, "payloads": {"true"}}
	err := eachPage(a.ctx, &a.adminFlags, "/api/v1/retained/messages", "after", v, func(page []adminapi.RetainedMessage) (bool, error) {
		for _, m := range page {
			if a.output != "json" && a.output != "csv" {
				m.Time = "" // so that the output of two nodes can be compared, as after a restore
			}
			size += len(m.Topic) + len(payloadText(m.Payload, m.PayloadBase64))
			buffered = append(buffered, adminapi.PastMessage{
				Time: m.Time, Topic: m.Topic, QoS: m.QoS, Retain: true, Expires: m.Expires,
				Payload: m.Payload, PayloadBase64: m.PayloadBase64, Properties: m.Properties,
			})
		}
		if size <= maxBuffered {
			return true, nil
		}
		return true, flush()
	})
	return cmp.Or(err, flush())
}

// retainedAt prints the messages that match filter and were retained at the given time.
func (a *adminCommand) retainedAt(filter string, at *pastTimeFlag) error {
	v := url.Values{"filter": {filter}, "at": {at.String()}}
	var list adminapi.RetainedAt
	err := a.call(a.ctx, http.MethodGet, "/api/v1/history/retained?"+v.Encode(), nil, &list)
	for i := 0; i < len(list.Items) && err == nil; i++ {
		if m := &list.Items[i]; m.Unknown != "" {
			err = a.printNoValue(m.Topic, m.Unknown)
		} else {
			err = a.printMessages(list.Items[i : i+1])
		}
	}
	a.warnAboutValues(list.Gaps)
	return err
}

// printNoValue prints a topic that has no value to show. If cause is empty, the value has expired.
// Otherwise the value is unknown, and cause says why. CSV output has no column for this status, so
// with CSV the topic is printed to standard error instead.
func (a *adminCommand) printNoValue(name string, cause history.GapCause) (err error) {
	a.printed++
	fields, text := map[string]any{"topic": name, "expired": true}, "(expired)"
	if cause != "" {
		fields, text = map[string]any{"topic": name, "unknown": cause}, "(unknown: "+printable(string(cause))+")"
		if !slices.Contains(a.unknown, cause) {
			a.unknown = append(a.unknown, cause)
		}
	}
	switch a.output {
	case "json":
		return writeJSON(a.out, fields)
	case "csv":
		_, err = fmt.Fprintf(a.errs, "millrace: omitted %s %s\n", printable(name), text)
	default:
		_, err = fmt.Fprintf(a.out, "%s  %s\n", printable(name), text)
	}
	return err
}

// warnAboutValues prints warnings to standard error. It first explains why some of the printed
// values are unknown. Then, for each distinct cause in gaps, it warns that topics may be missing
// from the output.
func (a *adminCommand) warnAboutValues(gaps []adminapi.Gap) {
	for _, cause := range a.unknown {
		fmt.Fprintf(a.errs, "millrace: some values are unknown (%s): %s\n", printable(string(cause)), cause.Explain())
	}
	seen := map[history.GapCause]bool{}
	for _, g := range gaps {
		if !seen[g.Cause] {
			seen[g.Cause] = true
			fmt.Fprintf(a.errs, "millrace: topics may be missing from the output (%s): %s\n", printable(string(g.Cause)), printable(g.Detail))
		}
	}
}
