<?xml version="1.0" encoding="UTF-8"?>
<!-- Maven only downloads the libraries; tests/harness/tools.py runs the compiler. -->
<project xmlns="http://maven.apache.org/POM/4.0.0">
  <modelVersion>4.0.0</modelVersion>
  <groupId>kvraft</groupId>
  <artifactId>interop</artifactId>
  <version>0</version>
  <profiles>
    <profile>
      <id>netty</id>
      <dependencies>
        <dependency>
          <groupId>io.grpc</groupId>
          <artifactId>grpc-netty-shaded</artifactId>
          <version>1.85.1</version>
        </dependency>
      </dependencies>
    </profile>
    <profile>
      <id>okhttp</id>
      <dependencies>
        <dependency>
          <groupId>io.grpc</groupId>
          <artifactId>grpc-okhttp</artifactId>
          <version>1.75.0</version>
        </dependency>
      </dependencies>
    </profile>
  </profiles>
  <build>
    <plugins>
      <plugin>
        <artifactId>maven-dependency-plugin</artifactId>
        <version>3.8.1</version>
      </plugin>
    </plugins>
  </build>
</project>
