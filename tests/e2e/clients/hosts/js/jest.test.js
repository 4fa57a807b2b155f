const { connect } = require("mmapd");
const { startNode } = require("mmapd/testing");
const { rounds } = require("./commonjs/workload.js");

jest.setTimeout(1_200_000);

test("bytes from outside of Jest's sandbox are stored as bytes", async () => {
  const db = connect();
  const key = Buffer.from(`${process.env.HOST_PREFIX}bytes`);
  for (const value of [Buffer.from("abc"), await new Blob(["abc"]).arrayBuffer()]) {
    await db.put(key, value);
    expect((await db.get(key)).text()).toBe("abc");
  }
  await db.close();
});

test("mmapd/testing loads", () => expect(startNode({ binary: "./missing" })).rejects.toThrow("cannot run"));

test("the workload runs", rounds);
