// A persistent subscriber on paho C that leaves reconnecting to the library. Prints each topic and payload.
// The library's own paho_c_sub always uses a clean session.
//
// usage: subscriber URL CA 4|5 ID FILTER

#include <MQTTAsync.h>
#include <stdio.h>
#include <stdlib.h>
#include <unistd.h>

static MQTTAsync client;

static void connected(void *filter, char *cause) { MQTTAsync_subscribe(client, filter, 1, NULL); }

static int arrived(void *context, char *topic, int length, MQTTAsync_message *message) {
  printf("%s %.*s\n", topic, message->payloadlen, (char *)message->payload);
  fflush(stdout);
  MQTTAsync_freeMessage(&message);
  MQTTAsync_free(topic);
  return 1;
}

int main(int count, char **arguments) {
  if (count != 6) return 2;
  MQTTAsync_createOptions create = MQTTAsync_createOptions_initializer;
  MQTTAsync_connectOptions v311 = MQTTAsync_connectOptions_initializer, v5 = MQTTAsync_connectOptions_initializer5;
  MQTTAsync_SSLOptions tls = MQTTAsync_SSLOptions_initializer;
  MQTTProperties properties = MQTTProperties_initializer;
  MQTTProperty expiry = {.identifier = MQTTPROPERTY_CODE_SESSION_EXPIRY_INTERVAL, .value.integer4 = 3600};
  MQTTProperties_add(&properties, &expiry);
  v5.connectProperties = &properties;
  tls.trustStore = arguments[2];

  create.MQTTVersion = atoi(arguments[3]);
  MQTTAsync_connectOptions options = create.MQTTVersion == MQTTVERSION_5 ? v5 : v311;
  options.MQTTVersion = create.MQTTVersion;
  options.cleansession = options.cleanstart = 0;
  options.automaticReconnect = 1;
  options.ssl = &tls;
  if (MQTTAsync_createWithOptions(&client, arguments[1], arguments[4], MQTTCLIENT_PERSISTENCE_NONE, NULL, &create) ||
      MQTTAsync_setCallbacks(client, NULL, NULL, arrived, NULL) || MQTTAsync_setConnected(client, arguments[5], connected) ||
      MQTTAsync_connect(client, &options))
    return 1;
  pause();
}
