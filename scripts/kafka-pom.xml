<!-- The Kafka broker that install-test-tools.sh installs. -->
<project>
  <modelVersion>4.0.0</modelVersion>
  <groupId>walrus-wal</groupId>
  <artifactId>test-tools</artifactId>
  <version>0</version>
  <dependencies>
    <dependency>
      <groupId>org.apache.kafka</groupId>
      <artifactId>kafka_2.13</artifactId>
      <version>4.3.1</version>
    </dependency>
  </dependencies>
</project>
