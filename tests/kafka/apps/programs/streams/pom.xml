<?xml version="1.0" encoding="UTF-8"?>
<!-- The jars that Kafka Streams needs. install.sh sets kafka.version. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>lockgate</groupId>
  <artifactId>streams-jars</artifactId>
  <version>0</version>
  <packaging>pom</packaging>

  <dependencies>
    <!-- First, so that Maven selects its version of the SLF4J API. -->
    <dependency>
      <groupId>org.slf4j</groupId>
      <artifactId>slf4j-simple</artifactId>
      <version>2.0.20</version>
    </dependency>
    <dependency>
      <groupId>org.apache.kafka</groupId>
      <artifactId>kafka-streams</artifactId>
      <version>${kafka.version}</version>
    </dependency>
  </dependencies>
</project>
