// The descriptor of shop.Payments, built without a code generator. Its messages are StringValues.
const { create, createFileRegistry } = require("@bufbuild/protobuf");
const { FileDescriptorProtoSchema, file_google_protobuf_wrappers } = require("@bufbuild/protobuf/wkt");

const text = ".google.protobuf.StringValue";
const method = (name, serverStreaming) => ({ name, inputType: text, outputType: text, serverStreaming });
const file = create(FileDescriptorProtoSchema, {
  name: "shop.proto",
  package: "shop",
  syntax: "proto3",
  dependency: ["google/protobuf/wrappers.proto"],
  service: [{ name: "Payments", method: [method("Charge"), method("Count"), method("Statement", true)] }],
});

module.exports = createFileRegistry(file, () => file_google_protobuf_wrappers).getService("shop.Payments");
