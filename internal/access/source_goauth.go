package access

import (
	"context"
	"errors"
	"strings"

	"github.com/millrace-mq/millrace/internal/access/rules"
)

// This file adapts the authorization sources to queries and services that were written for
// mosquitto-go-auth. These are recognized by the placeholder ${acc}.

// hasGoAuthSource reports whether any authorization source was written for the plugin.
func (m *loginMethods) hasGoAuthSource() bool {
	return m.authorizer.isGoAuth() || m.database != nil && m.database.acl != nil && usesAcc(m.database.acl.parameters)
}

func (s *httpService) isGoAuth() bool { return s != nil && usesAcc(s.placeholders) }

// visibleGroup returns the group of an operation if the service is asked about it, or "". s may be
// nil.
func (s *httpService) visibleGroup(op Operation) string {
	if op.Kind == opSubscribe && s.isGoAuth() {
		return op.group
	}
	return ""
}

// requestedTopic returns the value of ${topic}.
func (v *templateValues) requestedTopic() string {
	if v.acc == accSubscribe && v.op.group != "" {
		return "$share/" + v.op.group + "/" + v.op.Topic
	}
	return v.op.Topic
}

// authorizeWithSuperusers is like authorize, but first asks whether the user is a superuser.
func (s *httpService) authorizeWithSuperusers(ctx context.Context, v templateValues) (result string, err error) {
	if s.o.SuperuserURL != "" && v.User != "" {
		r, err := s.call(ctx, s.o.SuperuserURL, superuserFields, &v)
		// A service need not have this endpoint. A proxy's 404 fails the next request too.
		if err != nil && !errors.Is(err, errNotFound) {
			return "", err
		}
		if err == nil && r.Result == resultAllow {
			return resultAllow, nil
		}
	}
	if s.o.DeniesWildcards && strings.ContainsAny(v.op.Topic, "+#") {
		return resultDeny, nil
	}
	return s.authorize(ctx, v)
}

// verdictOnWildcard decides a filter that the HTTP service can allow only to a superuser.
func (e *evaluation) verdictOnWildcard() rules.Verdict {
	if e.settings.authorizer.o.SuperuserURL == "" {
		return rules.Verdict{Rule: wildcardRule}
	}
	return rules.Verdict{Allowed: e.resultFromHTTP() == resultAllow, Rule: wildcardRule}
}
