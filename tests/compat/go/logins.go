package main

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"
	"github.com/twmb/franz-go/pkg/sasl"
	"github.com/twmb/franz-go/pkg/sasl/oauth"
	"github.com/twmb/franz-go/pkg/sasl/plain"
	"github.com/twmb/franz-go/pkg/sasl/scram"
)

const adminUser, adminPassword = "admin", "admin-password"

// withTLS speaks only the given version, and shows the named certificate if there is a name.
func withTLS(version uint16, name string) kgo.Opt {
	file := func(name string) string { return filepath.Join(os.Getenv("COMPAT_CERTIFICATES"), name) }
	config := &tls.Config{RootCAs: x509.NewCertPool(), MinVersion: version, MaxVersion: version}
	config.RootCAs.AppendCertsFromPEM(must(os.ReadFile(file("ca.pem"))))
	if name != "" {
		config.Certificates = []tls.Certificate{must(tls.LoadX509KeyPair(file(name+".pem"), file(name+".key")))}
	}
	return kgo.DialTLSConfig(config)
}

func mechanisms(user, password string) []sasl.Mechanism {
	salted := scram.Auth{User: user, Pass: password}
	return []sasl.Mechanism{salted.AsSha256Mechanism(), salted.AsSha512Mechanism(), plain.Auth{User: user, Pass: password}.AsMechanism()}
}

// token asks the provider for a new token at each login, and counts the logins.
func token(scope string, logins *atomic.Int32) kgo.Opt {
	return kgo.SASL(oauth.Oauth(func(context.Context) (oauth.Auth, error) {
		logins.Add(1)
		response := must(http.PostForm(os.Getenv("COMPAT_PROVIDER"), url.Values{"client_id": {adminUser}, "scope": {scope}}))
		defer response.Body.Close()
		var body map[string]string
		err := json.NewDecoder(response.Body).Decode(&body)
		return oauth.Auth{Token: body["access_token"]}, err
	}))
}

// dials counts the connections of a client.
type dials struct{ atomic.Int32 }

func (d *dials) OnBrokerConnect(kgo.BrokerMetadata, time.Duration, net.Conn, error) { d.Add(1) }

func franzLogins(r run) {
	on := func(listener string, login ...kgo.Opt) franz {
		f := franz{run: run{r.client, r.scenario, []string{os.Getenv("COMPAT_" + listener)}}, login: login}
		f.admin = f.open()
		return f
	}
	owner, topics := on("SSL", withTLS(tls.VersionTLS13, "operator")), 0
	create := func() string {
		topics++
		request := kmsg.NewPtrCreateTopicsRequest()
		request.Topics = []kmsg.CreateTopicsRequestTopic{{Topic: r.name(fmt.Sprint(topics)), NumPartitions: 1, ReplicationFactor: 1}}
		created := must(ask[*kmsg.CreateTopicsResponse](owner, request)).Topics[0]
		check(kerr.ErrorForCode(created.ErrorCode))
		return created.Topic
	}
	exchange := func(f franz) call {
		return func() (any, error) {
			topic, p := create(), f.newProducer("none")
			defer p.close()
			last, err := p.send(topic, numbered(1, 2)...)
			if err != nil {
				return nil, err
			}
			return show(f.read(topic, last, 1<<20))
		}
	}
	for _, version := range []uint16{tls.VersionTLS12, tls.VersionTLS13} {
		for _, mechanism := range mechanisms(adminUser, adminPassword) {
			r.step(mechanism.Name()+" "+tls.VersionName(version), exchange(on("SASL_SSL", withTLS(version, ""), kgo.SASL(mechanism))))
		}
		r.step("certificate "+tls.VersionName(version), exchange(on("SSL", withTLS(version, "operator"))))
	}
	r.step("without TLS", exchange(on("SASL_PLAINTEXT", kgo.SASL(mechanisms(adminUser, adminPassword)[1]))))
	r.refused("certificate without rights", func() (any, error) {
		return on("SSL", withTLS(tls.VersionTLS13, "guest")).shape(create())
	})
	for name, user := range map[string]string{"wrong password": adminUser, "unknown user": "nobody"} {
		for _, mechanism := range mechanisms(user, "wrong") {
			r.refused(mechanism.Name()+" "+name, on("SASL_SSL", withTLS(tls.VersionTLS13, ""), kgo.SASL(mechanism)).countBrokers)
		}
	}
	renews := func(listener string, logins *atomic.Int32, login ...kgo.Opt) (any, error) {
		var connections dials
		topic := create()
		p := on(listener, append(login, kgo.WithHooks(&connections))...).newProducer("none")
		defer p.close()
		return eventually("logged in again twice: true", func() (any, error) {
			must(p.send(topic, numbered(1, 1)...))
			return fmt.Sprint("logged in again twice: ", logins.Load()-connections.Load() >= 2), nil
		})()
	}
	var passwords, tokens atomic.Int32
	counted := scram.Sha256(func(context.Context) (scram.Auth, error) {
		passwords.Add(1)
		return scram.Auth{User: adminUser, Pass: adminPassword}, nil
	})
	r.step("across sessions", func() (any, error) {
		return renews("SHORT_SESSIONS", &passwords, withTLS(tls.VersionTLS13, ""), kgo.SASL(counted))
	})
	r.step("across tokens", func() (any, error) { return renews("TOKENS", &tokens, token("short", &tokens)) })
	for _, scope := range []string{"RS256", "ES256"} {
		r.step("token "+scope, exchange(on("TOKENS", token(scope, &tokens))))
	}
	for _, scope := range []string{"unsigned", "expired"} {
		r.refused("bad token "+scope, on("TOKENS", token(scope, &tokens)).countBrokers)
	}
}
